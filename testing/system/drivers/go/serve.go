// The drivers for franz-go, sarama and kafka-go. `../serve.py` describes the commands.
//
// This file reads the commands, and has what the three clients share. Each client has a file of its own.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// How long `poll` waits for the first record.
	pollTime = 300 * time.Millisecond
	// Time limit for everything that has to succeed.
	timeMax = 100 * time.Second
	// Time limit of `check`.
	checkTime = 15 * time.Second
	// Longest pause before a retry.
	retryTime = 250 * time.Millisecond
	replicas  = 3
)

// The key of all records of transactions.
var zeroKey = make([]byte, 4)

// The arguments of all commands.
type request struct {
	Do, Topic, Codec, Group, Reset, ID string
	Partition, Partitions              int32
	Records, Plan, Positions           []tuple
	Idempotent                         bool
	SessionMs                          int `json:"session_ms"`
	HeartbeatMs                        int `json:"heartbeat_ms"`
	TimeoutMs                          int `json:"timeout_ms"`
	SendMs                             int `json:"send_ms"`
	PauseMs                            int `json:"pause_ms"`
}

// A list of JSON whose places have different types.
type tuple []any

func (t tuple) number(place int) int64 { return int64(t[place].(float64)) }

func (t tuple) bytes(place int) []byte {
	if t[place] == nil {
		return nil
	}
	return []byte(t[place].(string))
}

// The headers of a record, in the type of a client.
func headers[H any](record tuple, header func(name string, value []byte) H) (all []H) {
	for _, one := range record[2].([]any) {
		pair := tuple(one.([]any))
		all = append(all, header(pair[0].(string), pair.bytes(1)))
	}
	return all
}

// The result of `append` for one record.
type outcome map[string]any

// `conflict` is the client's error for that.
func outcomeOf(offset int64, err, conflict error) outcome {
	switch {
	case err == nil:
		return outcome{"offset": offset}
	case errors.Is(err, conflict):
		return outcome{"conflict": err.Error()}
	}
	return outcome{"error": err.Error()}
}

func text(bytes []byte) any {
	if bytes == nil {
		return nil
	}
	return string(bytes)
}

func milliseconds(count int) time.Duration { return time.Duration(count) * time.Millisecond }

// The command line.
type options struct {
	servers []string
	// Without it, the client uses neither TLS nor a login.
	login *login
	// The timeouts of the page "Failover", instead of the client's own.
	hasShortTimeouts bool
	// Only for sarama.
	saslHandshake int
}

type login struct {
	CA, Mechanism, User, Password string
	tls                           *tls.Config
}

func readLogin(path string) *login {
	var found login
	must(0, json.Unmarshal(must(os.ReadFile(path)), &found))
	found.tls = &tls.Config{RootCAs: x509.NewCertPool()}
	found.tls.RootCAs.AppendCertsFromPEM(must(os.ReadFile(found.CA)))
	return &found
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

// What each client can do.
type client interface {
	send(request) error
	newProducer(request) error
	append(request) []outcome
	read(request) ([]tuple, error)
	// Reads in a group until `member.leaving` is closed. Then it commits, and leaves.
	consume(request, *member) error
	create(request) error
	describe(request) (partitions int, segmentBytes string, err error)
	groups() ([]string, error)
	delete(request) error
	check() error
}

type transactionalClient interface {
	transactional(request) error
	begin() error
	write(request) error
	commit() error
	abort() error
	subscribe(request) error
	take() ([]any, error)
	stage(request) error
}

// A member of a consumer group. It reads for ever, as applications do.
type member struct {
	values  chan any
	leaving chan struct{}
	ended   chan struct{}
	// Valid after `ended`.
	err        error
	lock       sync.Mutex
	partitions []int32
}

func startMember(consume func(*member) error) *member {
	m := &member{values: make(chan any, 100_000), leaving: make(chan struct{}), ended: make(chan struct{})}
	go func() {
		m.err = consume(m)
		close(m.ended)
	}()
	return m
}

func (m *member) isLeaving() bool {
	select {
	case <-m.leaving:
		return true
	default:
		return false
	}
}

func (m *member) gain(partitions ...int32) {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.partitions = append(m.partitions, partitions...)
}

func (m *member) lose(partitions ...int32) {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.partitions = slices.DeleteFunc(m.partitions, func(one int32) bool { return slices.Contains(partitions, one) })
}

func (m *member) assigned() []int32 {
	m.lock.Lock()
	defer m.lock.Unlock()
	return append([]int32{}, slices.Sorted(slices.Values(m.partitions))...)
}

// The values since the last call. It waits a moment for the first one.
func (m *member) poll() ([]any, error) {
	values := []any{}
	select {
	case first := <-m.values:
		values = append(values, first)
	case <-m.ended:
		return nil, fmt.Errorf("the member has ended: %w", m.err)
	case <-time.After(pollTime):
	}
	for len(m.values) > 0 {
		values = append(values, <-m.values)
	}
	return values, nil
}

func (m *member) leave() error {
	close(m.leaving)
	<-m.ended
	return m.err
}

// Waits for `work`, but no longer than `limit`.
func within(limit time.Duration, work func() error) error {
	done := make(chan error, 1)
	go func() { done <- work() }()
	select {
	case err := <-done:
		return err
	case <-time.After(limit):
		return fmt.Errorf("no result within %v", limit)
	}
}

type driver struct {
	client client
	member *member
	stream *saramaStream
}

func (d *driver) answer(r request) (any, error) {
	switch r.Do {
	case "send":
		return nil, d.client.send(r)
	case "new_producer":
		return nil, d.client.newProducer(r)
	case "append":
		return d.client.append(r), nil
	case "read":
		return d.client.read(r)
	case "join":
		d.member = startMember(func(m *member) error { return d.client.consume(r, m) })
		return nil, nil
	case "poll":
		return d.member.poll()
	case "assigned":
		return d.member.assigned(), nil
	case "leave":
		return nil, d.member.leave()
	case "create":
		return nil, d.client.create(r)
	case "describe":
		partitions, segmentBytes, err := d.client.describe(r)
		return tuple{partitions, json.Number(segmentBytes)}, err
	case "groups":
		names, err := d.client.groups()
		return append([]string{}, names...), err
	case "delete":
		return nil, d.client.delete(r)
	case "check":
		return nil, within(checkTime, d.client.check)
	case "stream":
		d.stream = d.client.(*saramaClient).stream(r)
		return nil, nil
	case "delivered":
		return d.stream.count(), nil
	case "finish":
		return d.stream.finish(), nil
	}
	return answerInTransactions(d.client.(transactionalClient), r)
}

func answerInTransactions(c transactionalClient, r request) (any, error) {
	switch r.Do {
	case "transactional":
		return nil, c.transactional(r)
	case "begin":
		return nil, c.begin()
	case "write":
		return nil, c.write(r)
	case "commit":
		return nil, c.commit()
	case "abort":
		return nil, c.abort()
	case "subscribe":
		return nil, c.subscribe(r)
	case "take":
		return c.take()
	case "stage":
		return nil, c.stage(r)
	}
	return nil, fmt.Errorf("unknown command %q", r.Do)
}

// Answers until the standard input ends.
func main() {
	clients := map[string]func(options) client{"franz-go": newFranz, "sarama": newSarama, "kafka-go": newKafkaGo}
	var given options
	name := flag.String("client", "", "franz-go, sarama or kafka-go")
	flag.BoolVar(&given.hasShortTimeouts, "short-timeouts", false, "use the timeouts of the page Failover")
	flag.IntVar(&given.saslHandshake, "sasl-handshake", 1, "the version of SaslHandshake, for sarama")
	flag.Parse()
	given.servers = strings.Split(flag.Arg(0), ",")
	if flag.NArg() > 1 {
		given.login = readLogin(flag.Arg(1))
	}
	log.SetFlags(log.Ltime | log.Lmicroseconds)
	d := driver{client: clients[*name](given)}
	requests, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var r request
		if err := requests.Decode(&r); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			log.Panic(err)
		}
		result, err := d.answer(r)
		answer := map[string]any{"ok": result}
		if err != nil {
			answer = map[string]any{"error": err.Error()}
		}
		must(0, answers.Encode(answer))
	}
}
