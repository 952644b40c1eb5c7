// Package gateway tests JetStream in rooms, with unmodified nats.go clients on real clusters.
package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// patience is longer than anything takes that must happen, also on a busy machine.
const patience = 60 * time.Second

// world is a cluster whose admin owns every room, and publishes in it.
type world struct {
	*team.World
	service jetstream.JetStream // with the recorder's key: it sees the servers as they are
}

func startWorld(t *testing.T, o cluster.Options) *world {
	t.Helper()
	w := &world{World: team.Start(t, o)}
	w.WriteAdminSeed(w.Admin)
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: w.URLs(w.NATSURL), SeedFile: w.Seed("membership-bus"), CAFile: w.CA(), Name: "test-gateway", Inbox: "_INBOX_membership",
		Timeout: 10 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	w.service = must(jetstream.New(nc))(t)
	return w
}

func (w *world) in(t *testing.T) *world { return &world{w.In(t), w.service} }

// run runs a subtest, which has the world to itself.
func (w *world) run(t *testing.T, name string, test func(t *testing.T, w *world)) {
	t.Run(name, func(t *testing.T) { test(t, w.in(t)) })
}

// addRoom creates a durable room, and waits until it stores messages. It has no message afterwards.
func (w *world) addRoom(t *testing.T, id bus.RoomID) {
	t.Helper()
	w.addDurableRoom(t, id, bus.Retention{})
}

// addJobRoom is like addRoom, for a room that can have queues.
func (w *world) addJobRoom(t *testing.T, id bus.RoomID) {
	t.Helper()
	w.addDurableRoom(t, id, bus.Retention{Jobs: true})
}

func (w *world) addDurableRoom(t *testing.T, id bus.RoomID, keep bus.Retention) {
	t.Helper()
	w.AddRoom(id, w.Admin, bus.RoomOptions{Durable: true, Retention: keep})
	cluster.WaitFor(t, patience, "the stream of "+string(id), func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		_, err := w.service.Stream(ctx, protocol.RoomStream(id))
		return err
	})
}

// addMember registers a user with a role in a room.
func (w *world) addMember(name string, room bus.RoomID, role bus.RoomRole) *team.Person {
	p := w.AddUser(name)
	w.Join(room, p, role)
	return p
}

// client is a user with the two options that unibus needs.
type client struct {
	*team.Person
	jetstream.JetStream
	nc *nats.Conn
}

// connect connects a user to one node. The client reconnects at once, to that node only.
func (w *world) connect(t *testing.T, node int, p *team.Person) *client {
	t.Helper()
	options := append(p.Options(w.CA()), nats.IgnoreDiscoveredServers(), nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(),
		nats.ReconnectWait(20*time.Millisecond), nats.ReconnectJitter(0, 0), nats.SetCustomDialer(w.From(node)),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	c := &client{Person: p}
	cluster.WaitReady(t, patience, "a connection of "+p.Name, func() (err error) {
		c.nc, err = w.Dial(node, options...)
		return err
	})
	c.JetStream = must(jetstream.NewWithAPIPrefix(c.nc, protocol.JetStreamPrefix(p.Key())))(t)
	return c
}

// publish stores a message once, and returns its sequence number.
func (c *client) publish(t *testing.T, room bus.RoomID, topic, text string) (seq uint64) {
	t.Helper()
	id := strings.ReplaceAll(c.nc.NewInbox()[len(protocol.InboxPrefix(c.Key()))+1:], ".", "")
	cluster.WaitFor(t, patience, "storing "+text, func() error {
		result, err := team.PublishDurable(c.nc, room, c.Person, topic, id, text, nil)
		if seq = result.Seq; err == nil && seq == 0 {
			err = fmt.Errorf("%+v", result)
		}
		return err
	})
	return seq
}

// create creates a consumer. It repeats the request while the servers elect leaders.
func (c *client) create(t *testing.T, room bus.RoomID, config jetstream.ConsumerConfig) (consumer jetstream.Consumer) {
	t.Helper()
	var refusal error
	cluster.WaitReady(t, patience, "a consumer of "+c.Name, func() (err error) {
		consumer, err = c.CreateOrUpdateConsumer(t.Context(), protocol.RoomStream(room), config)
		if api, ok := errors.AsType[*jetstream.APIError](err); ok && api.Code != 503 {
			refusal, err = err, nil
		}
		return err
	})
	if refusal != nil {
		t.Fatal(refusal)
	}
	return consumer
}

// queueConfig is the configuration of a shared consumer for the topic jobs.
func queueConfig(room bus.RoomID) jetstream.ConsumerConfig {
	return jetstream.ConsumerConfig{Durable: "shared-jobs", FilterSubject: "store." + string(room) + ".*.jobs", AckWait: time.Minute}
}

// apiResponse is what every response of the JetStream API may have.
type apiResponse struct {
	Error *jetstream.APIError `json:"error"`
	raw   []byte
}

// call sends a request to the gateway as it is.
func (c *client) call(t *testing.T, subject, body string) apiResponse {
	t.Helper()
	m, err := c.nc.Request(c.apiSubject(subject), []byte(body), 10*time.Second)
	if err != nil {
		t.Fatalf("%s: %v", subject, err)
	}
	r := apiResponse{raw: m.Data}
	if err := json.Unmarshal(m.Data, &r); err != nil {
		t.Fatalf("%s: %v: %s", subject, err, m.Data)
	}
	return r
}

func (c *client) apiSubject(subject string) string {
	return protocol.JetStreamPrefix(c.Key()) + "." + subject
}

// wantRefusal fails the test unless a request is refused with a status and a description that contains the text.
func (c *client) wantRefusal(t *testing.T, status int, text, subject, body string) {
	t.Helper()
	if r := c.call(t, subject, body); r.Error == nil || r.Error.Code != status || !strings.Contains(r.Error.Description, text) {
		t.Errorf("%s %s: %s, want %d with %q", subject, body, r.raw, status, text)
	}
}

// wantSilence checks that a refused call gets no response at all.
func (c *client) wantSilence(t *testing.T, subject, body string) {
	t.Helper()
	if m, err := c.nc.Request(c.apiSubject(subject), []byte(body), 500*time.Millisecond); !errors.Is(err, nats.ErrTimeout) {
		t.Errorf("%s %s: %+v %v, want no response", subject, body, m, err)
	}
}

// fetch returns the next n messages of a consumer, without acknowledging them.
func fetch(t *testing.T, consumer jetstream.Consumer, n int) (messages []jetstream.Msg) {
	t.Helper()
	cluster.WaitFor(t, patience, fmt.Sprint(n, " messages"), func() error {
		batch, err := consumer.Fetch(n-len(messages), jetstream.FetchMaxWait(2*time.Second))
		if err != nil {
			return err
		}
		for m := range batch.Messages() {
			messages = append(messages, m)
		}
		if len(messages) < n {
			return errors.Join(fmt.Errorf("only %q", texts(messages)), batch.Error())
		}
		return nil
	})
	return messages
}

func texts(messages []jetstream.Msg) (out []string) {
	for _, m := range messages {
		out = append(out, string(m.Data()))
	}
	return out
}

// ackAll acknowledges messages, and waits for the server's confirmations.
func ackAll(t *testing.T, messages ...jetstream.Msg) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for _, m := range messages {
		if err := m.DoubleAck(ctx); err != nil {
			t.Fatalf("the ack of %s: %v", m.Data(), err)
		}
	}
}

// serverConsumers returns the names that the consumers of users have on the servers.
func (w *world) serverConsumers(t *testing.T, room bus.RoomID) (names []string) {
	t.Helper()
	cluster.WaitFor(t, patience, "the list of consumers", func() error {
		m, err := w.service.Conn().Request("$JS.API.CONSUMER.NAMES."+protocol.RoomStream(room), nil, 2*time.Second)
		if err != nil {
			return err
		}
		var list struct {
			Consumers []string
			Error     *jetstream.APIError
		}
		if err := json.Unmarshal(m.Data, &list); err != nil || list.Error != nil {
			return fmt.Errorf("%s", m.Data)
		}
		names = slices.DeleteFunc(list.Consumers, func(name string) bool { return !strings.Contains(name, "~") })
		return nil
	})
	return names
}

// serverInfo returns the servers' own description of a consumer.
func (w *world) serverInfo(t *testing.T, room bus.RoomID, name string) (info *jetstream.ConsumerInfo) {
	t.Helper()
	cluster.WaitFor(t, patience, "the state of "+name, func() error {
		m, err := w.service.Conn().Request("$JS.API.CONSUMER.INFO."+protocol.RoomStream(room)+"."+name, nil, 2*time.Second)
		if err != nil {
			return err
		}
		info = new(jetstream.ConsumerInfo)
		if err := json.Unmarshal(m.Data, info); err != nil || info.Cluster == nil || info.Cluster.Leader == "" {
			return fmt.Errorf("%s", m.Data)
		}
		return nil
	})
	return info
}

// mustRun runs a command of unibusctl that must succeed.
func (w *world) mustRun(t *testing.T, args ...string) string {
	t.Helper()
	r := team.RetryCommand(func() cluster.Result { return w.CLI(args...) })
	if r.Code != 0 {
		t.Fatalf("unibusctl %s: %+v", strings.Join(args, " "), r)
	}
	return r.Stdout
}

func must[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func wantEqual(t *testing.T, what string, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s: %q, want %q", what, got, want)
	}
}
