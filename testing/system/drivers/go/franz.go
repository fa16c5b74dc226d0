// The driver for franz-go.
//
// Only a client that both consumes and produces can put offsets into a transaction, and it sends them with the commit.
// So `subscribe` replaces a transactional producer by such a client, and `stage` only notes the offsets.
//
// The client refuses a topic that was deleted and created again, until the application purges it from the client.

package main

import (
	"context"
	"errors"
	"log"
	"os"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

var franzCodecs = map[string]kgo.CompressionCodec{
	"none":   kgo.NoCompression(),
	"gzip":   kgo.GzipCompression(),
	"snappy": kgo.SnappyCompression(),
	"lz4":    kgo.Lz4Compression(),
	"zstd":   kgo.ZstdCompression(),
}

type franzClient struct {
	shared    []kgo.Opt
	admin     *kadm.Client
	producers map[string]*kgo.Client
	// The producer of `append`.
	appender *kgo.Client
	// The arguments of `transactional`, and its producer.
	transactions request
	producer     *kgo.Client
	// The consumer of committed records. With a session, it is the producer too.
	subscriber *kgo.Client
	session    *kgo.GroupTransactSession
	staged     []kmsg.TxnOffsetCommitRequestTopic
}

func newFranz(given options) client {
	shared := []kgo.Opt{
		kgo.SeedBrokers(given.servers...),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, func() string { return time.Now().Format("15:04:05.000 ") })),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
	}
	if given.hasShortTimeouts {
		shared = append(shared,
			kgo.DialTimeout(time.Second),
			kgo.ProduceRequestTimeout(time.Second),
			kgo.RequestTimeoutOverhead(2500*time.Millisecond),
			kgo.MetadataMinAge(250*time.Millisecond),
		)
	}
	if login := given.login; login != nil {
		secret := scram.Auth{User: login.User, Pass: login.Password}
		mechanisms := map[string]sasl.Mechanism{
			"PLAIN":         plain.Auth{User: login.User, Pass: login.Password}.AsMechanism(),
			"SCRAM-SHA-256": secret.AsSha256Mechanism(),
			"SCRAM-SHA-512": secret.AsSha512Mechanism(),
		}
		shared = append(shared, kgo.DialTLSConfig(login.tls), kgo.SASL(mechanisms[login.Mechanism]))
	}
	c := &franzClient{shared: shared, producers: map[string]*kgo.Client{}}
	// The admin client would otherwise describe a deleted topic from its cache.
	c.admin = kadm.NewClient(c.connect(kgo.MetadataMinAge(10 * time.Millisecond)))
	return c
}

func (c *franzClient) with(more ...kgo.Opt) []kgo.Opt {
	return append(append([]kgo.Opt{}, c.shared...), more...)
}

func (c *franzClient) connect(more ...kgo.Opt) *kgo.Client {
	return must(kgo.NewClient(c.with(more...)...))
}

// The client never gives up a batch that it has sent, so the time limit is ours.
func franzProduce(producer *kgo.Client, limit time.Duration, records []*kgo.Record) error {
	return within(limit, func() error { return producer.ProduceSync(context.Background(), records...).FirstErr() })
}

// Errors are reports: the client continues on its own.
func franzPoll(consumer *kgo.Client) []*kgo.Record {
	ctx, cancel := context.WithTimeout(context.Background(), pollTime)
	defer cancel()
	fetches := consumer.PollFetches(ctx)
	fetches.EachError(func(topic string, partition int32, err error) {
		if !errors.Is(err, context.DeadlineExceeded) {
			log.Println(topic, partition, err)
		}
		if errors.Is(err, kerr.UnknownTopicID) {
			consumer.PurgeTopicsFromClient(topic)
			consumer.AddConsumeTopics(topic)
		}
	})
	return fetches.Records()
}

func franzRecords(r request) (records []*kgo.Record) {
	for _, one := range r.Records {
		records = append(records, &kgo.Record{
			Topic:     r.Topic,
			Partition: r.Partition,
			Key:       one.bytes(0),
			Value:     one.bytes(1),
			Headers:   headers(one, func(name string, value []byte) kgo.RecordHeader { return kgo.RecordHeader{Key: name, Value: value} }),
		})
	}
	return records
}

func (c *franzClient) send(r request) error {
	if c.producers[r.Codec] == nil {
		c.producers[r.Codec] = c.connect(kgo.ProducerBatchCompression(franzCodecs[r.Codec]), kgo.AllowAutoTopicCreation())
	}
	err := franzProduce(c.producers[r.Codec], timeMax, franzRecords(r))
	if errors.Is(err, kerr.UnknownTopicID) {
		c.producers[r.Codec].PurgeTopicsFromClient(r.Topic)
		return c.send(r)
	}
	return err
}

// The client limits a batch only by its bytes. Two records of the test exceed these.
func (c *franzClient) newProducer(r request) error {
	options := []kgo.Opt{kgo.ProducerBatchMaxBytes(1_024)}
	if !r.Idempotent {
		options = append(options, kgo.DisableIdempotentWrite())
	}
	c.appender = c.connect(options...)
	return nil
}

func (c *franzClient) append(r request) []outcome {
	records := franzRecords(r)
	outcomes := make([]outcome, len(records))
	for _, result := range c.appender.ProduceSync(context.Background(), records...) {
		outcomes[slices.Index(records, result.Record)] = outcomeOf(result.Record.Offset, result.Err, kerr.OffsetOutOfRange)
	}
	return outcomes
}

func (c *franzClient) read(r request) ([]tuple, error) {
	ends, err := c.admin.ListEndOffsets(context.Background(), r.Topic)
	if err = errors.Join(err, ends.Error()); err != nil {
		return nil, err
	}
	start := map[string]map[int32]kgo.Offset{r.Topic: {r.Partition: kgo.NewOffset().AtStart()}}
	consumer := c.connect(kgo.ConsumePartitions(start))
	defer consumer.Close()
	records := []tuple{}
	for next := int64(0); next < ends[r.Topic][r.Partition].Offset; {
		for _, record := range franzPoll(consumer) {
			named := []tuple{}
			for _, header := range record.Headers {
				named = append(named, tuple{header.Key, text(header.Value)})
			}
			records = append(records, tuple{text(record.Key), text(record.Value), named})
			next = record.Offset + 1
		}
	}
	return records, nil
}

func franzGroup(r request) []kgo.Opt {
	reset := kgo.NewOffset().AtStart()
	if r.Reset == "latest" {
		reset = reset.AtEnd()
	}
	return []kgo.Opt{
		kgo.ConsumerGroup(r.Group),
		kgo.ConsumeTopics(r.Topic),
		kgo.ConsumeResetOffset(reset),
		kgo.SessionTimeout(milliseconds(r.SessionMs)),
		kgo.HeartbeatInterval(milliseconds(r.HeartbeatMs)),
	}
}

func (c *franzClient) consume(r request, m *member) error {
	gain := func(_ context.Context, _ *kgo.Client, moved map[string][]int32) { m.gain(moved[r.Topic]...) }
	lose := func(_ context.Context, _ *kgo.Client, moved map[string][]int32) { m.lose(moved[r.Topic]...) }
	consumer := c.connect(append(franzGroup(r), kgo.OnPartitionsAssigned(gain), kgo.OnPartitionsRevoked(lose), kgo.OnPartitionsLost(lose))...)
	defer consumer.Close()
	for !m.isLeaving() {
		for _, record := range franzPoll(consumer) {
			m.values <- text(record.Value)
		}
	}
	return consumer.CommitUncommittedOffsets(context.Background())
}

func (c *franzClient) create(r request) error {
	_, err := c.admin.CreateTopic(context.Background(), r.Partitions, replicas, nil, r.Topic)
	return err
}

func (c *franzClient) describe(r request) (int, string, error) {
	topics, err := c.admin.ListTopics(context.Background(), r.Topic)
	if err = errors.Join(err, topics.Error()); err != nil {
		return 0, "", err
	}
	found, err := c.admin.DescribeTopicConfigs(context.Background(), r.Topic)
	if err != nil {
		return 0, "", err
	}
	for _, setting := range found[0].Configs {
		if setting.Key == "segment.bytes" {
			return len(topics[r.Topic].Partitions), setting.MaybeValue(), nil
		}
	}
	return 0, "", errors.Join(errors.New("no segment.bytes"), found[0].Err)
}

func (c *franzClient) groups() ([]string, error) {
	found, err := c.admin.ListGroups(context.Background())
	return found.Groups(), err
}

func (c *franzClient) delete(r request) error {
	_, err := c.admin.DeleteTopic(context.Background(), r.Topic)
	return err
}

func (c *franzClient) check() error {
	_, err := c.admin.BrokerMetadata(context.Background())
	return err
}

func (c *franzClient) transactionOptions() []kgo.Opt {
	return []kgo.Opt{
		kgo.TransactionalID(c.transactions.ID),
		kgo.TransactionTimeout(milliseconds(c.transactions.TimeoutMs)),
		// The proxy closes many connections.
		kgo.RetryBackoffFn(func(int) time.Duration { return retryTime }),
		kgo.MetadataMinAge(retryTime),
	}
}

// Makes `producer` the one of the transactional id.
func (c *franzClient) fence(producer *kgo.Client) error {
	c.producer = producer
	_, _, err := producer.ProducerID(context.Background())
	return err
}

func (c *franzClient) transactional(r request) error {
	if c.producer != nil {
		c.producer.Close()
	}
	if c.session != nil {
		c.session, c.subscriber = nil, nil
	}
	c.transactions = r
	return c.fence(c.connect(c.transactionOptions()...))
}

func (c *franzClient) begin() error {
	c.staged = nil
	if c.session != nil {
		return c.session.Begin()
	}
	return c.producer.BeginTransaction()
}

func (c *franzClient) write(r request) error {
	var records []*kgo.Record
	for _, one := range r.Records {
		records = append(records, &kgo.Record{Topic: r.Topic, Partition: int32(one.number(0)), Key: zeroKey, Value: one.bytes(1)})
	}
	return franzProduce(c.producer, milliseconds(c.transactions.SendMs), records)
}

func (c *franzClient) commit() error { return c.end(kgo.TryCommit) }

func (c *franzClient) abort() error { return c.end(kgo.TryAbort) }

func (c *franzClient) end(try kgo.TransactionEndTry) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeMax)
	defer cancel()
	if c.session == nil {
		if err := c.producer.AbortBufferedRecords(ctx); err != nil {
			return err
		}
		return c.producer.EndTransaction(ctx, try)
	}
	// The session would commit all records that it has returned, but the application has processed only some.
	onlyStaged := func(commit *kmsg.TxnOffsetCommitRequest) error {
		commit.Topics = c.staged
		return nil
	}
	isCommitted, err := c.session.End(kgo.PreTxnCommitFnContext(ctx, onlyStaged), try)
	if err == nil && try == kgo.TryCommit && !isCommitted {
		return errors.New("the session has aborted the transaction")
	}
	return err
}

func (c *franzClient) subscribe(r request) error {
	if c.subscriber != nil {
		c.subscriber.Close()
	}
	settings := append(franzGroup(r), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	if c.producer == nil {
		c.subscriber = c.connect(append(settings, kgo.DisableAutoCommit())...)
		return nil
	}
	c.producer.Close()
	c.session = must(kgo.NewGroupTransactSession(c.with(append(settings, c.transactionOptions()...)...)...))
	c.subscriber = c.session.Client()
	return c.fence(c.session.Client())
}

func (c *franzClient) take() ([]any, error) {
	records := []any{}
	for _, record := range franzPoll(c.subscriber) {
		records = append(records, tuple{record.Partition, record.Offset, text(record.Value)})
	}
	return records, nil
}

func (c *franzClient) stage(r request) error {
	topic := kmsg.NewTxnOffsetCommitRequestTopic()
	topic.Topic = r.Topic
	for _, position := range r.Positions {
		partition := kmsg.NewTxnOffsetCommitRequestTopicPartition()
		partition.Partition = int32(position.number(0))
		partition.Offset = position.number(1)
		topic.Partitions = append(topic.Partitions, partition)
	}
	c.staged = append(c.staged, topic)
	return nil
}
