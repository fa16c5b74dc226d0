// The driver for segmentio/kafka-go, which has neither idempotence nor transactions.

package main

import (
	"context"
	"errors"
	"log"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl/plain"
	"github.com/segmentio/kafka-go/sasl/scram"
)

type kafkaGoClient struct {
	options
	// Writers and the admin client connect by a transport, and readers by a dialer.
	transport *kafka.Transport
	dialer    *kafka.Dialer
	admin     *kafka.Client
	writers   map[string]*kafka.Writer
	// The writer of `append`.
	appender *kafka.Writer
}

func newKafkaGo(given options) client {
	transport := &kafka.Transport{}
	dialer := &kafka.Dialer{Timeout: kafka.DefaultDialer.Timeout}
	if given.hasShortTimeouts {
		transport.DialTimeout = time.Second
		transport.MetadataTTL = time.Second
	}
	if login := given.login; login != nil {
		transport.SASL = plain.Mechanism{Username: login.User, Password: login.Password}
		if hash, ok := map[string]scram.Algorithm{"SCRAM-SHA-256": scram.SHA256, "SCRAM-SHA-512": scram.SHA512}[login.Mechanism]; ok {
			transport.SASL = must(scram.Mechanism(hash, login.User, login.Password))
		}
		transport.TLS = login.tls
		dialer.TLS = login.tls
		dialer.SASLMechanism = transport.SASL
	}
	admin := &kafka.Client{Addr: kafka.TCP(given.servers...), Transport: transport, Timeout: timeMax}
	return &kafkaGoClient{given, transport, dialer, admin, map[string]*kafka.Writer{}, nil}
}

func (c *kafkaGoClient) writer(codec string) *kafka.Writer {
	if c.writers[codec] == nil {
		writer := &kafka.Writer{
			Addr:      c.admin.Addr,
			Transport: c.transport,
			// By default, it waits for no acknowledgement.
			RequiredAcks:           kafka.RequireAll,
			BatchTimeout:           10 * time.Millisecond,
			AllowAutoTopicCreation: true,
			Balancer:               kafka.BalancerFunc(func(message kafka.Message, _ ...int) int { return message.WriterData.(int) }),
			ErrorLogger:            log.Default(),
		}
		must(0, writer.Compression.UnmarshalText([]byte(codec)))
		if c.hasShortTimeouts {
			writer.WriteTimeout = 3 * time.Second
		}
		c.writers[codec] = writer
	}
	return c.writers[codec]
}

// The client leaves many retries to the application: after a lost connection, or while its metadata is old.
func retried[T any](work func() (T, error)) (T, error) {
	for deadline := time.Now().Add(timeMax); ; time.Sleep(retryTime) {
		result, err := work()
		code, isAnswer := errors.AsType[kafka.Error](err)
		if err == nil || isAnswer && !code.Temporary() || time.Now().After(deadline) {
			return result, err
		}
		log.Println("the application retries:", err)
	}
}

func kafkaGoMessages(r request) (messages []kafka.Message) {
	for _, one := range r.Records {
		messages = append(messages, kafka.Message{
			Topic:      r.Topic,
			WriterData: int(r.Partition),
			Key:        one.bytes(0),
			Value:      one.bytes(1),
			Headers:    headers(one, func(name string, value []byte) kafka.Header { return kafka.Header{Key: name, Value: value} }),
		})
	}
	return messages
}

func (c *kafkaGoClient) send(r request) error {
	_, err := retried(func() (any, error) {
		err := c.writer(r.Codec).WriteMessages(context.Background(), kafkaGoMessages(r)...)
		if failures, ok := errors.AsType[kafka.WriteErrors](err); ok {
			return nil, errors.Join(failures...)
		}
		return nil, err
	})
	return err
}

func (c *kafkaGoClient) newProducer(request) error {
	c.appender = &kafka.Writer{Addr: c.admin.Addr, Transport: c.transport, RequiredAcks: kafka.RequireAll, BatchSize: 1}
	return nil
}

// Only the callback gets the offsets. A partition has one batch in flight, so the calls are in order.
func (c *kafkaGoClient) append(r request) (outcomes []outcome) {
	c.appender.Completion = func(batch []kafka.Message, err error) {
		outcomes = append(outcomes, outcomeOf(batch[0].Offset, err, kafka.OffsetOutOfRange))
	}
	if err := c.appender.WriteMessages(context.Background(), kafkaGoMessages(r)...); err != nil {
		log.Println(err)
	}
	return outcomes
}

func (c *kafkaGoClient) reader(topic string, partition int, offset int64) *kafka.Reader {
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers:     c.servers,
		Dialer:      c.dialer,
		Topic:       topic,
		Partition:   partition,
		MaxWait:     time.Second,
		ErrorLogger: log.Default(),
	})
	must(0, reader.SetOffset(offset))
	return reader
}

func (c *kafkaGoClient) read(r request) ([]tuple, error) {
	end, err := retried(func() (int64, error) {
		asked := map[string][]kafka.OffsetRequest{r.Topic: {kafka.LastOffsetOf(int(r.Partition))}}
		found, err := c.admin.ListOffsets(context.Background(), &kafka.ListOffsetsRequest{Topics: asked})
		if err != nil {
			return 0, err
		}
		return found.Topics[r.Topic][0].LastOffset, found.Topics[r.Topic][0].Error
	})
	if err != nil {
		return nil, err
	}
	reader := c.reader(r.Topic, int(r.Partition), kafka.FirstOffset)
	defer reader.Close()
	records := []tuple{}
	for next := int64(0); next < end; {
		message, err := retried(func() (kafka.Message, error) { return reader.FetchMessage(context.Background()) })
		if err != nil {
			return nil, err
		}
		named := []tuple{}
		for _, header := range message.Headers {
			named = append(named, tuple{header.Key, text(header.Value)})
		}
		records = append(records, tuple{text(message.Key), text(message.Value), named})
		next = message.Offset + 1
	}
	return records, nil
}

// A `Reader` with a `GroupID` does not tell its partitions. So this uses the `ConsumerGroup` on which that is built.
func (c *kafkaGoClient) consume(r request, m *member) error {
	start := kafka.FirstOffset
	if r.Reset == "latest" {
		start = kafka.LastOffset
	}
	group := must(kafka.NewConsumerGroup(kafka.ConsumerGroupConfig{
		ID:                r.Group,
		Brokers:           c.servers,
		Dialer:            c.dialer,
		Topics:            []string{r.Topic},
		StartOffset:       start,
		SessionTimeout:    milliseconds(r.SessionMs),
		HeartbeatInterval: milliseconds(r.HeartbeatMs),
		JoinGroupBackoff:  retryTime,
		ErrorLogger:       log.Default(),
	}))
	go func() {
		for !m.isLeaving() {
			generation, err := group.Next(context.Background())
			if err != nil {
				log.Println(err)
				continue
			}
			for _, assigned := range generation.Assignments[r.Topic] {
				generation.Start(func(ctx context.Context) { c.follow(ctx, generation, r.Topic, assigned, m) })
			}
		}
	}()
	<-m.leaving
	return group.Close()
}

// Reads a partition until the generation ends, and then commits.
func (c *kafkaGoClient) follow(ctx context.Context, generation *kafka.Generation, topic string, assigned kafka.PartitionAssignment, m *member) {
	m.gain(int32(assigned.ID))
	defer m.lose(int32(assigned.ID))
	reader := c.reader(topic, assigned.ID, assigned.Offset)
	defer reader.Close()
	for ctx.Err() == nil {
		if message, err := reader.FetchMessage(ctx); err == nil {
			m.values <- text(message.Value)
		} else {
			log.Println(err)
		}
	}
	if next := reader.Offset(); next >= 0 {
		if err := generation.CommitOffsets(map[string]map[int]int64{topic: {assigned.ID: next}}); err != nil {
			log.Println(err)
		}
	}
}

func (c *kafkaGoClient) create(r request) error {
	topic := kafka.TopicConfig{Topic: r.Topic, NumPartitions: int(r.Partitions), ReplicationFactor: replicas}
	done, err := c.admin.CreateTopics(context.Background(), &kafka.CreateTopicsRequest{Topics: []kafka.TopicConfig{topic}})
	if err != nil {
		return err
	}
	return done.Errors[r.Topic]
}

func (c *kafkaGoClient) describe(r request) (int, string, error) {
	// The transport would answer from its cache.
	partitions, err := c.dialer.LookupPartitions(context.Background(), "tcp", c.servers[0], r.Topic)
	if err != nil {
		return 0, "", err
	}
	resource := kafka.DescribeConfigRequestResource{ResourceType: kafka.ResourceTypeTopic, ResourceName: r.Topic, ConfigNames: []string{"segment.bytes"}}
	found, err := c.admin.DescribeConfigs(context.Background(), &kafka.DescribeConfigsRequest{Resources: []kafka.DescribeConfigRequestResource{resource}})
	if err == nil {
		err = found.Resources[0].Error
	}
	if err != nil {
		return 0, "", err
	}
	return len(partitions), found.Resources[0].ConfigEntries[0].ConfigValue, nil
}

func (c *kafkaGoClient) groups() (names []string, err error) {
	found, err := c.admin.ListGroups(context.Background(), &kafka.ListGroupsRequest{})
	if err != nil {
		return nil, err
	}
	for _, group := range found.Groups {
		names = append(names, group.GroupID)
	}
	return names, found.Error
}

func (c *kafkaGoClient) delete(r request) error {
	done, err := c.admin.DeleteTopics(context.Background(), &kafka.DeleteTopicsRequest{Topics: []string{r.Topic}})
	if err != nil {
		return err
	}
	return done.Errors[r.Topic]
}

func (c *kafkaGoClient) check() error {
	_, err := c.admin.Metadata(context.Background(), &kafka.MetadataRequest{})
	return err
}
