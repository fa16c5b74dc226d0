// The driver for IBM/sarama.

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"
	"github.com/xdg-go/scram"
)

type saramaClient struct {
	options
	producers map[string]sarama.SyncProducer
	// The one of `append`.
	appender sarama.SyncProducer
	// The transactional one.
	producer sarama.SyncProducer
	// The consumer of committed records.
	subscriber *member
	handler    *saramaHandler
}

func newSarama(given options) client {
	sarama.Logger = log.Default()
	return &saramaClient{options: given, producers: map[string]sarama.SyncProducer{}}
}

// sarama leaves SCRAM to the application.
type saramaScram struct {
	hash scram.HashGeneratorFcn
	*scram.ClientConversation
}

func (s *saramaScram) Begin(user, password, authorization string) error {
	s.ClientConversation = must(s.hash.NewClient(user, password, authorization)).NewConversation()
	return nil
}

func (c *saramaClient) config() *sarama.Config {
	config := sarama.NewConfig()
	if c.hasShortTimeouts {
		config.Net.DialTimeout = time.Second
	}
	if c.login != nil {
		config.Net.TLS.Enable = true
		config.Net.TLS.Config = c.login.tls
		sasl := &config.Net.SASL
		sasl.Enable = true
		sasl.Mechanism = sarama.SASLMechanism(c.login.Mechanism)
		sasl.User = c.login.User
		sasl.Password = c.login.Password
		sasl.Version = int16(c.saslHandshake)
		hashes := map[string]scram.HashGeneratorFcn{"SCRAM-SHA-256": scram.SHA256, "SCRAM-SHA-512": scram.SHA512}
		sasl.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &saramaScram{hash: hashes[c.login.Mechanism]} }
		// sarama refuses to combine the two.
		config.ApiVersionsRequest = sasl.Version != sarama.SASLHandshakeV0
	}
	return config
}

// An idempotent producer, which gives up a batch after the default of three retries.
func (c *saramaClient) producerConfig() *sarama.Config {
	config := c.config()
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Net.MaxOpenRequests = 1
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	// Only for producers: it would also end a JoinGroup that waits for other members.
	if c.hasShortTimeouts {
		config.Net.ReadTimeout = 3 * time.Second
		config.Net.WriteTimeout = 3 * time.Second
	}
	return config
}

func retryFor(config *sarama.Config, limit time.Duration) {
	config.Producer.Retry.Backoff = retryTime
	config.Producer.Retry.Max = int(limit / retryTime)
	config.Metadata.Retry.Max = 20
}

// A nil slice in an `Encoder` is no null.
func saramaBytes(bytes []byte) sarama.Encoder {
	if bytes == nil {
		return nil
	}
	return sarama.ByteEncoder(bytes)
}

// The error of `SendMessages` only counts the failures.
func saramaSend(producer sarama.SyncProducer, messages []*sarama.ProducerMessage) error {
	err := producer.SendMessages(messages)
	if failures, ok := errors.AsType[sarama.ProducerErrors](err); ok {
		return failures[0]
	}
	return err
}

func (c *saramaClient) send(r request) error {
	if c.producers[r.Codec] == nil {
		config := c.producerConfig()
		retryFor(config, timeMax)
		must(0, config.Producer.Compression.UnmarshalText([]byte(r.Codec)))
		producer, err := sarama.NewSyncProducer(c.servers, config)
		if err != nil {
			return err
		}
		c.producers[r.Codec] = producer
	}
	return saramaSend(c.producers[r.Codec], saramaMessages(r))
}

func saramaMessages(r request) (messages []*sarama.ProducerMessage) {
	for _, one := range r.Records {
		messages = append(messages, &sarama.ProducerMessage{
			Topic:     r.Topic,
			Partition: r.Partition,
			Key:       saramaBytes(one.bytes(0)),
			Value:     saramaBytes(one.bytes(1)),
			Headers: headers(one, func(name string, value []byte) sarama.RecordHeader {
				return sarama.RecordHeader{Key: []byte(name), Value: value}
			}),
		})
	}
	return messages
}

func (c *saramaClient) newProducer(r request) (err error) {
	config := c.producerConfig()
	config.Producer.Idempotent = r.Idempotent
	config.Producer.Flush.MaxMessages = 1
	c.appender, err = sarama.NewSyncProducer(c.servers, config)
	return err
}

func (c *saramaClient) append(r request) (outcomes []outcome) {
	messages := saramaMessages(r)
	failures, _ := errors.AsType[sarama.ProducerErrors](c.appender.SendMessages(messages))
	causes := map[*sarama.ProducerMessage]error{}
	for _, failure := range failures {
		causes[failure.Msg] = failure.Err
	}
	for _, message := range messages {
		outcomes = append(outcomes, outcomeOf(message.Offset, causes[message], sarama.ErrOffsetOutOfRange))
	}
	return outcomes
}

// Sends the records of a plan again and again, each time with a new producer.
type saramaStream struct {
	isOver            atomic.Bool
	running           sync.WaitGroup
	lock              sync.Mutex
	delivered, errors []string
}

func (c *saramaClient) stream(r request) *saramaStream {
	s := &saramaStream{delivered: []string{}, errors: []string{}}
	s.running.Go(func() {
		for number := 0; !s.isOver.Load(); number++ {
			if producer, err := sarama.NewAsyncProducer(c.servers, c.producerConfig()); err != nil {
				s.note(&s.errors, err.Error())
			} else {
				s.follow(r, producer, number)
			}
		}
	})
	return s
}

func (s *saramaStream) follow(r request, producer sarama.AsyncProducer, number int) {
	s.running.Go(func() {
		for message := range producer.Successes() {
			s.note(&s.delivered, fmt.Sprint(message.Value))
		}
	})
	s.running.Go(func() {
		for failure := range producer.Errors() {
			s.note(&s.errors, fmt.Sprintf("%.20s: %v", failure.Msg.Value, failure.Err))
		}
	})
	defer producer.AsyncClose()
	for _, step := range r.Plan {
		if s.isOver.Load() {
			return
		}
		time.Sleep(milliseconds(r.PauseMs))
		value := sarama.StringEncoder(fmt.Sprintf("%d %s", number, step[1]))
		producer.Input() <- &sarama.ProducerMessage{Topic: r.Topic, Partition: int32(step.number(0)), Value: value}
	}
}

func (s *saramaStream) note(list *[]string, line string) {
	s.lock.Lock()
	defer s.lock.Unlock()
	*list = append(*list, line)
}

func (s *saramaStream) count() int {
	s.lock.Lock()
	defer s.lock.Unlock()
	return len(s.delivered)
}

func (s *saramaStream) finish() tuple {
	s.isOver.Store(true)
	s.running.Wait()
	return tuple{s.delivered, s.errors}
}

func (c *saramaClient) read(r request) ([]tuple, error) {
	config := c.config()
	retryFor(config, timeMax)
	connection, err := sarama.NewClient(c.servers, config)
	if err != nil {
		return nil, err
	}
	defer connection.Close()
	end, err := connection.GetOffset(r.Topic, r.Partition, sarama.OffsetNewest)
	if err != nil {
		return nil, err
	}
	consumer, err := must(sarama.NewConsumerFromClient(connection)).ConsumePartition(r.Topic, r.Partition, sarama.OffsetOldest)
	if err != nil {
		return nil, err
	}
	defer consumer.Close()
	records := []tuple{}
	for next := int64(0); next < end; {
		message := <-consumer.Messages()
		named := []tuple{}
		for _, header := range message.Headers {
			named = append(named, tuple{string(header.Key), text(header.Value)})
		}
		records = append(records, tuple{text(message.Key), text(message.Value), named})
		next = message.Offset + 1
	}
	return records, nil
}

// Hands the records of a group's sessions to a member.
type saramaHandler struct {
	joined   request
	member   *member
	value    func(*sarama.ConsumerMessage) any
	metadata atomic.Pointer[sarama.ConsumerGroupMetadata]
}

func (h *saramaHandler) Setup(session sarama.ConsumerGroupSession) error {
	h.metadata.Store(sarama.NewConsumerGroupMetadataFromSession(session, h.joined.Group, nil))
	h.member.gain(session.Claims()[h.joined.Topic]...)
	return nil
}

func (h *saramaHandler) Cleanup(session sarama.ConsumerGroupSession) error {
	h.member.lose(session.Claims()[h.joined.Topic]...)
	return nil
}

func (h *saramaHandler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		h.member.values <- h.value(message)
		session.MarkMessage(message, "")
	}
	return nil
}

// `Consume` returns at each rebalance, and after many errors. The application calls it again.
func (h *saramaHandler) run(servers []string, config *sarama.Config, m *member) error {
	h.member = m
	config.Consumer.Group.Session.Timeout = milliseconds(h.joined.SessionMs)
	config.Consumer.Group.Heartbeat.Interval = milliseconds(h.joined.HeartbeatMs)
	if h.joined.Reset != "latest" {
		config.Consumer.Offsets.Initial = sarama.OffsetOldest
	}
	group, err := sarama.NewConsumerGroup(servers, h.joined.Group, config)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		<-m.leaving
		cancel()
	}()
	for ctx.Err() == nil {
		if err := group.Consume(ctx, []string{h.joined.Topic}, h); err != nil {
			log.Println(err)
			time.Sleep(retryTime)
		}
	}
	return group.Close()
}

func (c *saramaClient) consume(r request, m *member) error {
	handler := saramaHandler{joined: r, value: func(message *sarama.ConsumerMessage) any { return text(message.Value) }}
	return handler.run(c.servers, c.config(), m)
}

func (c *saramaClient) administer(work func(sarama.ClusterAdmin) error) error {
	admin, err := sarama.NewClusterAdmin(c.servers, c.config())
	if err != nil {
		return err
	}
	defer admin.Close()
	return work(admin)
}

func (c *saramaClient) create(r request) error {
	detail := sarama.TopicDetail{NumPartitions: r.Partitions, ReplicationFactor: replicas}
	return c.administer(func(admin sarama.ClusterAdmin) error { return admin.CreateTopic(r.Topic, &detail, false) })
}

func (c *saramaClient) describe(r request) (partitions int, segmentBytes string, err error) {
	err = c.administer(func(admin sarama.ClusterAdmin) error {
		topics, err := admin.DescribeTopics([]string{r.Topic})
		if err != nil {
			return err
		}
		partitions = len(topics[0].Partitions)
		resource := sarama.ConfigResource{Type: sarama.TopicResource, Name: r.Topic, ConfigNames: []string{"segment.bytes"}}
		settings, err := admin.DescribeConfig(resource)
		if err == nil {
			segmentBytes = settings[0].Value
		}
		return err
	})
	return partitions, segmentBytes, err
}

func (c *saramaClient) groups() (names []string, err error) {
	err = c.administer(func(admin sarama.ClusterAdmin) error {
		found, err := admin.ListConsumerGroups()
		names = slices.Collect(maps.Keys(found))
		return err
	})
	return names, err
}

func (c *saramaClient) delete(r request) error {
	return c.administer(func(admin sarama.ClusterAdmin) error { return admin.DeleteTopic(r.Topic) })
}

func (c *saramaClient) check() error {
	return c.administer(func(sarama.ClusterAdmin) error { return nil })
}

func (c *saramaClient) transactional(r request) (err error) {
	if c.producer != nil {
		go c.producer.Close()
	}
	config := c.producerConfig()
	retryFor(config, milliseconds(r.SendMs))
	config.Producer.Transaction.ID = r.ID
	config.Producer.Transaction.Timeout = milliseconds(r.TimeoutMs)
	c.producer, err = sarama.NewSyncProducer(c.servers, config)
	return err
}

func (c *saramaClient) begin() error { return c.producer.BeginTxn() }

func (c *saramaClient) write(r request) error {
	var messages []*sarama.ProducerMessage
	for _, one := range r.Records {
		messages = append(messages, &sarama.ProducerMessage{
			Topic:     r.Topic,
			Partition: int32(one.number(0)),
			Key:       saramaBytes(zeroKey),
			Value:     saramaBytes(one.bytes(1)),
		})
	}
	return saramaSend(c.producer, messages)
}

func (c *saramaClient) commit() error { return c.producer.CommitTxn() }

func (c *saramaClient) abort() error { return c.producer.AbortTxn() }

func (c *saramaClient) subscribe(r request) error {
	if c.subscriber != nil {
		if err := c.subscriber.leave(); err != nil {
			log.Println(err)
		}
	}
	config := c.config()
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	config.Consumer.Offsets.AutoCommit.Enable = false
	handler := &saramaHandler{joined: r, value: func(message *sarama.ConsumerMessage) any {
		return tuple{message.Partition, message.Offset, text(message.Value)}
	}}
	c.handler = handler
	c.subscriber = startMember(func(m *member) error { return handler.run(c.servers, config, m) })
	return nil
}

func (c *saramaClient) take() ([]any, error) { return c.subscriber.poll() }

func (c *saramaClient) stage(r request) error {
	var offsets []*sarama.PartitionOffsetMetadata
	for _, position := range r.Positions {
		offsets = append(offsets, &sarama.PartitionOffsetMetadata{Partition: int32(position.number(0)), Offset: position.number(1)})
	}
	return c.producer.AddOffsetsToTxnWithGroupMetadata(map[string][]*sarama.PartitionOffsetMetadata{r.Topic: offsets}, c.handler.metadata.Load())
}
