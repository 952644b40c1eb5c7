package accounts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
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

// shortSite is a damageSite whose replicas a test leaves short.
type shortSite struct {
	*damageSite
}

func startShortSite(t *testing.T, o cluster.Options) shortSite {
	t.Helper()
	touch, err := exec.LookPath("touch")
	noError(t, err)
	o.Long = true
	o.Env = map[cluster.Service]map[string]string{cluster.Membership: {"UNIBUS_STOP_SERVER": touch}}
	s := shortSite{&damageSite{shopWorld: startShop(t, "streams=300", o), restarts: map[int]int{}}}
	s.js = s.programAt(1)
	return s
}

func reconnectingOptions() []nats.Option {
	return []nats.Option{nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.ReconnectWait(100 * time.Millisecond), ignoreErrors()}
}

// programAt connects a program to a node. Its connection outlasts restarts.
func (s shortSite) programAt(node int) jetstream.JetStream {
	s.t.Helper()
	js, err := jetstream.New(s.connectShop(node, reconnectingOptions()...))
	noError(s.t, err)
	return js
}

// run runs unibusctl, and meanwhile restarts the servers whose nodes ask for that.
func (s shortSite) run(args ...string) (r cluster.Result) {
	s.t.Helper()
	done := make(chan cluster.Result, 1)
	go func() { done <- s.CLI(args...) }()
	cluster.WaitFor(s.t, 10*time.Minute, fmt.Sprint("the end of ", args), func() error {
		s.restartAsAsked()
		select {
		case r = <-done:
			return nil
		default:
			return errors.New("it runs")
		}
	})
	return r
}

// passGate waits until the gate is open, and returns its warnings.
func (s shortSite) passGate() (warnings string) {
	s.t.Helper()
	r := s.run("cluster", "gate", "--timeout", "8m")
	if r.Code != 0 {
		s.t.Fatalf("the gate stays closed: %+v", r)
	}
	for line := range strings.Lines(r.Stderr) {
		if strings.Contains(line, "WARNING") {
			warnings += line
		}
	}
	return warnings
}

// refillDoubts does what cluster refill --stream _in_doubt_ does on the node.
func (s shortSite) refillDoubts(node int) {
	s.t.Helper()
	mark, err := s.StoreCommand(node, "mark", "_in_doubt_")
	noError(s.t, err)
	noError(s.t, mark.Run())
	s.Term(node)
	s.StartNode(node)
}

// counts returns the number of messages in each node's replica of a stream, once all have the same last message.
func (s shortSite) counts(natsAccount, stream string) (messages [3]uint64) {
	s.t.Helper()
	system := s.Sys()
	defer system.Close()
	eventually(s.t, "the replicas of "+stream, func(ctx context.Context) error {
		held, err := sys.Replicas(ctx, system, natsAccount, stream, 3)
		for _, i := range s.Nodes() {
			own, exists := held[s.Node(i)]
			if !exists || own.LastSeq != held["n1"].LastSeq {
				return fmt.Errorf("%+v, %w", held, err)
			}
			messages[i-1] = own.Messages
		}
		return nil
	})
	return messages
}

// leaveShort changes streams while a node is paused, until that leaves some of its replicas short. It returns those. If
// services are given, only they go on.
func (s shortSite) leaveShort(
	node int, prepare func(round int, js jetstream.JetStream) []changedStream, services ...cluster.Service,
) (short []changedStream) {
	s.t.Helper()
	other := node%3 + 1
	js := s.programAt(other)
	for round := 0; len(short) == 0; round++ {
		if round == 5 {
			s.t.Fatal("all replicas were whole, every time")
		}
		streams := prepare(round, js)
		s.Pause(node)
		changeAndPublish(s.t, streams, 10)
		s.Resume(node, services...)
		for _, c := range streams {
			if counts := s.counts("APP_shop", c.stream); counts[node-1] < counts[other-1] {
				short = append(short, c)
			}
		}
	}
	return short
}

// countLogLines returns how many lines of the membership services' logs have these words.
func (s shortSite) countLogLines(words string) (count int) {
	s.t.Helper()
	for _, i := range s.Nodes() {
		log, err := os.ReadFile(s.LogFile(i, cluster.Membership))
		noError(s.t, err)
		count += strings.Count(string(log), words)
	}
	return count
}

// changedRoom is a durable room whose limit is raised, with a durable consumer of the admin.
type changedRoom struct {
	*consumption
	id bus.RoomID
}

const roomLimit = 2

func (s shortSite) prepareRooms(node, round, count int) (rooms []changedRoom) {
	s.t.Helper()
	for i := range count {
		id := bus.RoomID(fmt.Sprintf("r%d-%d", round, i))
		mustRun(s.t, s.World, "room", "create", string(id), "--durable", "--max-bytes", "1MiB", "--max-messages", fmt.Sprint(roomLimit))
		rooms = append(rooms, changedRoom{id: id})
	}
	var nc *nats.Conn
	cluster.WaitReady(s.t, time.Minute, "a login", func() (err error) {
		nc, err = s.Dial(node, append(s.Admin.Options(s.CA()), reconnectingOptions()...)...)
		return err
	})
	js, err := jetstream.NewWithAPIPrefix(nc, protocol.JetStreamPrefix(s.Admin.Key()))
	noError(s.t, err)
	for i, room := range rooms {
		rooms[i].consumption = newConsumption(js, protocol.RoomStream(room.id), "c")
		retryBriefly(s.t, "a consumer of "+string(room.id), func(ctx context.Context) error {
			_, err := js.CreateOrUpdateConsumer(ctx, protocol.RoomStream(room.id), jetstream.ConsumerConfig{Durable: "c", AckWait: 5 * time.Second})
			return err
		})
	}
	return rooms
}

// raiseAndPublish asks a node for a higher limit, and sends as many messages as the room then promises to keep.
func (s shortSite) raiseAndPublish(node int, room changedRoom) (isRaised bool) {
	s.t.Helper()
	var r *team.Response
	cluster.WaitFor(s.t, 2*time.Minute, "a verdict on the limit of "+string(room.id), func() (err error) {
		body, _ := json.Marshal(map[string]any{"retention": bus.Retention{MaxBytes: 1 << 20, MaxMessages: 1000}})
		r, err = s.API(node, s.Admin).Send(s.t.Context(), team.Request{Method: "PATCH", Path: "/v1/rooms/" + string(room.id), Body: body})
		if err == nil && r.Status != 200 && !strings.Contains(r.String(), "cannot keep more messages") {
			err = errors.New(r.String())
		}
		return err
	})
	messages := roomLimit
	if isRaised = r.Status == 200; isRaised {
		messages = 10
	}
	s.publishToRoom(room, messages)
	return isRaised
}

func (s shortSite) publishToRoom(room changedRoom, messages int) {
	s.t.Helper()
	for range messages {
		id := fmt.Sprint("m", len(room.confirmed))
		cluster.WaitFor(s.t, 2*time.Minute, "a message in "+string(room.id), func() error {
			recorded, err := team.PublishDurable(room.js.Conn(), room.id, s.Admin, "text", id, "order", nil)
			if err == nil && recorded.Seq == 0 {
				err = fmt.Errorf("%+v", recorded)
			}
			if err == nil {
				room.confirm(recorded.Seq)
			}
			return err
		})
	}
}

// connectAsService logs in with one of the membership service's keys.
func (s shortSite) connectAsService(key, inbox, url string) jetstream.JetStream {
	s.t.Helper()
	nc, err := sys.Connect(sys.ConnectOptions{URL: url, SeedFile: s.Seed(key), CAFile: s.CA(), Name: "test", Inbox: inbox, Timeout: 10 * time.Second})
	noError(s.t, err)
	js, err := jetstream.New(nc)
	noError(s.t, err)
	return js
}

// leadRoomFrom makes a node the leader of a room and of its consumer, with the keys of the services.
func (s shortSite) leadRoomFrom(room changedRoom, node int) {
	s.t.Helper()
	streams := s.connectAsService("membership-bus", "_INBOX_membership", s.URLs(s.NATSURL))
	defer streams.Conn().Close()
	consumers := s.connectAsService("membership-gateway", "_INBOX_gateway", s.URLs(s.NATSURL))
	defer consumers.Conn().Close()
	moveLeader(s.t, streams, room.stream, s.Node(node))
	moveConsumerLeader(s.t, consumers, room.stream, s.Admin.Key().NKey()+"~c", s.Node(node))
}
