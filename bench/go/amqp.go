// Load for servers that speak AMQP 0-9-1, through RabbitMQ's Go client: publishes with confirms, consumes with acks, or both at once.
// Prints one JSON object. bench/amqp builds and calls it.
package main

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"os"
	"runtime/debug"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const exchange = "bench"

// Time for all messages to arrive after the last confirm.
const arrivalTime = 30 * time.Second

var (
	port      = flag.Int("port", 5672, "port of the server on 127.0.0.1")
	fresh     = flag.Bool("fresh", false, "delete the queues first")
	queues    = flag.Int("queues", 1, "queues; with more than one, a fanout exchange sends each message to all")
	messages  = flag.Int("n", 1_000_000, "messages to publish, or to consume from each queue if nothing is published")
	seconds   = flag.Float64("seconds", 10, "stop publishing after this time")
	producers = flag.Int("producers", 0, "connections that publish")
	window    = flag.Int("window", 1, "unconfirmed messages of a producer")
	rate      = flag.Float64("rate", 0, "messages a second of each producer; 0 is as fast as possible")
	consumers = flag.Int("consumers", 0, "connections that consume, for each queue")
	prefetch  = flag.Int("prefetch", 250, "unacknowledged messages of a consumer")
	size      = flag.Int("size", 1024, "bytes of a message, at least 8")

	begun = time.Now()
)

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// The client makes one system call per frame. This connection hands over everything that has gathered while the call before was running, so
// that the client costs less of the processors that it shares with the server.
type gathering struct {
	net.Conn
	in    *bufio.Reader
	mutex sync.Mutex
	out   []byte
	wake  chan struct{}
}

func gather(network, address string) (net.Conn, error) {
	connection, err := net.Dial(network, address)
	if err != nil {
		return nil, err
	}
	g := &gathering{Conn: connection, in: bufio.NewReaderSize(connection, 128*1024), wake: make(chan struct{}, 1)}
	go g.write()
	return g, nil
}

func (g *gathering) Read(into []byte) (int, error) { return g.in.Read(into) }

// Write is bounded by the window and the prefetch limit.
func (g *gathering) Write(data []byte) (int, error) {
	g.mutex.Lock()
	g.out = append(g.out, data...)
	g.mutex.Unlock()
	select {
	case g.wake <- struct{}{}:
	default:
	}
	return len(data), nil
}

func (g *gathering) write() {
	var data []byte
	for range g.wake {
		g.mutex.Lock()
		data, g.out = g.out, data[:0]
		g.mutex.Unlock()
		if _, err := g.Conn.Write(data); err != nil {
			// The reader of the client reports the end of the connection.
			return
		}
	}
}

func open() (*amqp.Connection, *amqp.Channel) {
	url := fmt.Sprintf("amqp://guest:guest@127.0.0.1:%d/", *port)
	connection, err := amqp.DialConfig(url, amqp.Config{Dial: gather, Heartbeat: 30 * time.Second})
	check(err)
	channel, err := connection.Channel()
	check(err)
	closed := channel.NotifyClose(make(chan *amqp.Error, 1))
	go func() {
		if err := <-closed; err != nil {
			check(err)
		}
	}()
	return connection, channel
}

func queue(number int) string { return fmt.Sprintf("bench-%d", number) }

// Durable quorum queues. Returns the server's name and version.
func declare() string {
	connection, channel := open()
	defer connection.Close()
	check(channel.ExchangeDeclare(exchange, "fanout", true, false, false, false, nil))
	for number := 0; number < *queues; number++ {
		if *fresh {
			_, err := channel.QueueDelete(queue(number), false, false, false)
			check(err)
		}
		_, err := channel.QueueDeclare(queue(number), true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
		check(err)
		if *queues > 1 {
			check(channel.QueueBind(queue(number), "", exchange, false, nil))
		}
	}
	return fmt.Sprint(connection.Properties["product"], " ", connection.Properties["version"])
}

type producer struct {
	connection *amqp.Connection
	channel    *amqp.Channel
	// Holds a token for each unconfirmed message.
	open chan struct{}
}

func newProducer() *producer {
	connection, channel := open()
	check(channel.Confirm(false))
	p := &producer{connection, channel, make(chan struct{}, *window)}
	confirms := channel.NotifyPublish(make(chan amqp.Confirmation, *window))
	go func() {
		for confirm := range confirms {
			if !confirm.Ack {
				check(fmt.Errorf("the server refused message %d", confirm.DeliveryTag))
			}
			<-p.open
		}
	}()
	return p
}

// Publishes up to `count` messages; returns how many when all are confirmed.
func (p *producer) run(count int) int {
	name, key := "", queue(0)
	if *queues > 1 {
		name, key = exchange, ""
	}
	start, sent := time.Now(), 0
	// The connection copies it.
	body := make([]byte, *size)
	for ; sent < count && time.Since(start).Seconds() < *seconds; sent++ {
		if *rate > 0 {
			time.Sleep(time.Until(start.Add(time.Duration(float64(sent) / *rate * 1e9))))
		}
		p.open <- struct{}{}
		binary.BigEndian.PutUint64(body, uint64(time.Since(begun)))
		message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: body}
		check(p.channel.Publish(name, key, false, false, message))
	}
	for i := 0; i < *window; i++ {
		p.open <- struct{}{}
	}
	return sent
}

// What all consumers have in common.
type progress struct {
	consumed int64
	// Messages to consume; unknown until everything is published.
	wanted int64
	once   sync.Once
	done   chan struct{}
}

func (p *progress) look() {
	if atomic.LoadInt64(&p.consumed) >= atomic.LoadInt64(&p.wanted) {
		p.once.Do(func() { close(p.done) })
	}
}

type consumer struct {
	connection *amqp.Connection
	channel    *amqp.Channel
	mutex      sync.Mutex
	latencies  []time.Duration
}

func newConsumer() *consumer {
	connection, channel := open()
	check(channel.Qos(*prefetch, 0, false))
	return &consumer{connection: connection, channel: channel}
}

func (c *consumer) start(from string, all *progress) {
	deliveries, err := c.channel.Consume(from, "", false, false, false, false, nil)
	check(err)
	go func() {
		for delivery := range deliveries {
			latency := time.Since(begun) - time.Duration(binary.BigEndian.Uint64(delivery.Body))
			c.mutex.Lock()
			c.latencies = append(c.latencies, latency)
			c.mutex.Unlock()
			check(delivery.Ack(false))
			atomic.AddInt64(&all.consumed, 1)
			all.look()
		}
	}()
}

func main() {
	flag.Parse()
	// With its small heap the client would collect garbage every few thousand messages, on the processors that it shares with the server.
	debug.SetGCPercent(800)
	server := declare()
	all := &progress{wanted: int64(*messages * *queues), done: make(chan struct{})}
	if *producers > 0 {
		all.wanted = 1 << 62
	}
	var publish []*producer
	for i := 0; i < *producers; i++ {
		publish = append(publish, newProducer())
	}
	var consume []*consumer
	for i := 0; i < *consumers**queues; i++ {
		consume = append(consume, newConsumer())
	}
	start := time.Now()
	for i, c := range consume {
		c.start(queue(i%*queues), all)
	}
	published := publishAll(publish)
	if *producers > 0 {
		atomic.StoreInt64(&all.wanted, published*int64(*queues))
	}
	if *consumers > 0 {
		all.look()
		select {
		case <-all.done:
		case <-time.After(arrivalTime):
			check(fmt.Errorf("only %d of %d messages arrived", atomic.LoadInt64(&all.consumed), all.wanted))
		}
		for _, c := range consume {
			// An answer to this means that the server has read all acks.
			check(c.channel.Qos(*prefetch, 0, false))
		}
	}
	elapsed := time.Since(start).Seconds()
	count := published
	if *producers == 0 {
		count = int64(*messages)
	}
	result := map[string]interface{}{"server": server, "n": count, "secs": elapsed, "rate": float64(count) / elapsed}
	if *producers > 0 && *consumers > 0 {
		percentiles(consume, result)
	}
	check(json.NewEncoder(os.Stdout).Encode(result))
}

func publishAll(publish []*producer) int64 {
	var published int64
	var running sync.WaitGroup
	for _, p := range publish {
		running.Add(1)
		go func(p *producer) {
			atomic.AddInt64(&published, int64(p.run(*messages / *producers)))
			running.Done()
		}(p)
	}
	running.Wait()
	return published
}

// Time from just before a message is published until its consumer has it.
func percentiles(consume []*consumer, result map[string]interface{}) {
	var latencies []time.Duration
	for _, c := range consume {
		c.mutex.Lock()
		latencies = append(latencies, c.latencies...)
		c.mutex.Unlock()
	}
	sort.Slice(latencies, func(i, j int) bool { return latencies[i] < latencies[j] })
	for name, share := range map[string]float64{"p50_us": 0.5, "p99_us": 0.99} {
		result[name] = float64(latencies[int(float64(len(latencies)-1)*share)].Nanoseconds()) / 1000
	}
}
