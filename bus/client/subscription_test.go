package client

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/ordering"
	"unibus.internal/bus/wire/protocol"
)

// TestHandoverDeduplicates delivers messages of two connections to a subscription, as servers do that
// are not equally fast. The handler gets each message once, in order.
func TestHandoverDeduplicates(t *testing.T) { synctest.Test(t, testHandoverDeduplicates) }

func testHandoverDeduplicates(t *testing.T) {
	alice, bob := newIdentity(t).Key(), newIdentity(t).Key()
	var heard []string
	s := &Subscription{room: "ops", handler: func(m Message) {
		<-time.After(ordering.DedupWindow) // a handler may be this slow
		heard = append(heard, string(m.Data))
	}}
	says := func(who bus.UserKey, id, text string) *nats.Msg {
		m := nats.NewMsg(protocol.RoomSubject("ops", who, "chat"))
		m.Data = []byte(text)
		if id != "" {
			m.Header.Set(messageIDHeader, id)
		}
		return m
	}
	s.receive(says(alice, "1", "before"), 1)
	s.nextGeneration = 2
	s.receive(says(alice, "1", "before"), 2) // the new server is behind the old one
	s.receive(says(alice, "2", "during"), 2)
	s.receive(says(alice, "3", "ahead"), 2)
	s.receive(says(alice, "2", "during"), 1)
	s.receive(says(alice, "4", "last"), 1)
	s.completeHandover()
	s.receive(says(alice, "4", "last"), 2) // the new server is still behind
	s.receive(says(alice, "5", "after"), 2)
	s.receive(says(bob, "5", "bob chose the same id"), 2)
	s.receive(says(alice, "5", "sent again"), 2)
	s.receive(says(alice, "", "no id"), 1)
	s.receive(says(alice, "", "no id"), 2)
	s.drain(t.Context())
	if want := []string{
		"before", "during", "last", "ahead", "after", "bob chose the same id", "sent again", "no id",
		"no id",
	}; !slices.Equal(heard, want) {
		t.Errorf("heard %q, want %q", heard, want)
	}
}

// dialGreetingServer connects to a server that answers each subscription to a room with some texts.
// They depend on the number of the connection.
func dialGreetingServer(t *testing.T, texts func(connection int64) []string) *Conn {
	t.Helper()
	sender := newIdentity(t).Key()
	var connects atomic.Int64
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		words := strings.Fields(line)
		switch {
		case strings.HasPrefix(line, "CONNECT "):
			connects.Add(1)
		case line == "PING":
			say("PONG")
		case strings.HasPrefix(line, "SUB room."):
			room := bus.RoomID(strings.Split(words[1], ".")[1])
			for _, text := range texts(connects.Load()) {
				say(fmt.Sprintf("MSG %s %s %d\r\n%s", protocol.RoomSubject(room, sender, "x"), words[len(words)-1], len(text), text))
			}
		}
		return true
	})
	c, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: newIdentity(t)})
	requireNoError(t, err)
	return c
}

// If the handlers of some rooms are blocked during a handover, the other rooms still
// receive messages over the new connection.
func TestBlockedHandlersDelayOnlyTheirRooms(t *testing.T) {
	t.Parallel()
	c := dialGreetingServer(t, func(connection int64) []string { return []string{fmt.Sprint(connection)} })
	defer c.Close()
	blocked, goOn, heard := make(chan struct{}, 9), make(chan struct{}), make(chan string, 9)
	defer close(goOn)
	for _, id := range []bus.RoomID{"a", "b"} {
		_, err := c.Subscribe(id, func(Message) { blocked <- struct{}{}; <-goOn })
		requireNoError(t, err)
	}
	for _, id := range []bus.RoomID{"c", "d"} {
		_, err := c.Subscribe(id, func(m Message) { heard <- string(m.Data) })
		requireNoError(t, err)
	}
	<-blocked
	<-blocked
	for i, want := range []string{"1", "1", "2", "2"} {
		if i == 2 { // not earlier, because the two rooms deliver independently
			notify(c.handoverSignal)
		}
		select {
		case got := <-heard:
			if got != want {
				t.Errorf("heard a message of connection %s, want %s", got, want)
			}
		case <-time.After(20 * time.Second):
			t.Fatalf("no message of connection %s", want)
		}
	}
}

// A busy server may still be delivering a message that it has selected only for the old subscription.
func TestHandoverOverlapsSubscriptions(t *testing.T) {
	t.Parallel()
	subscribed, unsubscribed := make(chan time.Time, 9), make(chan time.Time, 9)
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch {
		case line == "PING":
			say("PONG")
		case strings.HasPrefix(line, "SUB room."):
			subscribed <- time.Now()
		case strings.HasPrefix(line, "UNSUB "):
			select {
			case unsubscribed <- time.Now():
			default:
			}
		}
		return true
	})
	c, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: newIdentity(t)})
	requireNoError(t, err)
	defer c.Close()
	_, err = c.Subscribe("ops", func(Message) {})
	requireNoError(t, err)
	<-subscribed
	notify(c.handoverSignal)
	moved := <-subscribed
	for {
		ended := <-unsubscribed
		if ended.Before(moved) { // each connection probes whether its user is suspended
			continue
		}
		if overlap := ended.Sub(moved); overlap < handoverOverlap {
			t.Errorf("the old subscription ends %s after the new one began, want at least %s", overlap, handoverOverlap)
		}
		return
	}
}

// Messages that wait for a slow handler survive several handovers. They do not keep the old
// connections open.
func TestHandoverKeepsPendingMessages(t *testing.T) {
	t.Parallel()
	c := dialGreetingServer(t, func(connection int64) (texts []string) {
		for n := range 3 {
			texts = append(texts, fmt.Sprintf("%d.%d", connection, n))
		}
		return texts
	})
	defer c.Close()
	goOn, heard := make(chan struct{}), make(chan string, 9)
	sub, err := c.Subscribe("ops", func(m Message) { <-goOn; heard <- string(m.Data) })
	requireNoError(t, err)
	for range 2 {
		old := c.liveConn().nc
		notify(c.handoverSignal)
		for end := time.Now().Add(20 * time.Second); !old.IsClosed(); runtime.Gosched() {
			if time.Now().After(end) {
				close(goOn)
				t.Fatal("the old connection stays open")
			}
		}
	}
	close(goOn)
	for _, want := range []string{"1.0", "1.1", "1.2", "2.0", "2.1", "2.2", "3.0", "3.1", "3.2"} {
		select {
		case got := <-heard:
			if got != want {
				t.Fatalf("heard %s, want %s", got, want)
			}
		case <-time.After(20 * time.Second):
			t.Fatalf("%s is lost, and %d messages are reported", want, sub.Dropped())
		}
	}
}
