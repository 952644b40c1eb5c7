package rooms

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Requests continue while a gateway is frozen or dead, and while a whole node is dead. None is delivered twice, and a
// gateway that wakes up passes no response to a requester who was removed meanwhile.
func TestLiveRequestsSurviveNodeFaults(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Lease: cluster.ShortLease})
	r := w.newRequestRoom(t, "faults", bus.RoomOptions{})
	steady := w.addMember(r.id, "steady", bus.Writer)
	onNode1 := func(cfg *sdk.DialConfig) { cfg.URLs = []string{w.NATSURL(1)} }
	pinned, err := w.Connect(t, steady, onNode1).Room(timeoutContext(t), r.id)
	noError(t, err)
	free := w.OpenRoom(t, steady, r.id)

	seen, twice := map[string]bool{}, atomic.Int64{}
	_, err = w.stockClient(t, 3, r.responder).Subscribe(r.pattern("echo"), func(m *nats.Msg) {
		if seen[string(m.Data)] {
			twice.Add(1)
		}
		seen[string(m.Data)] = true
		_ = m.Respond(m.Data)
	})
	noError(t, err)
	sent := 0
	// wantResponses waits until 30 requests in a row succeed, which they would not if a failed node still got its share.
	// It waits for less than the minute after which a server drops a frozen client by itself.
	wantResponses := func(room *sdk.Room, when string) {
		t.Helper()
		began := time.Now()
		cluster.WaitFor(t, 40*time.Second, "responses "+when, func() error {
			for range 30 {
				sent++
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				m, err := room.RequestOne(ctx, "echo", fmt.Append(nil, sent))
				if cancel(); err != nil {
					return err
				}
				if string(m.Data) != fmt.Sprint(sent) {
					t.Fatalf("request %d gets the response %q", sent, m.Data)
				}
			}
			return nil
		})
		t.Logf("%s: after %s", when, time.Since(began).Round(time.Millisecond))
	}
	wantResponses(pinned, "at first")

	request, responses := r.openRequest(t, nil)
	w.Pause(1, cluster.Membership)
	wantResponses(pinned, "while the node's gateway is frozen")
	if res, err := w.Store.RemoveMember(timeoutContext(t), r.id, r.requester.Key()); err != nil {
		t.Fatalf("the removal: %+v, %v", res, err)
	}
	again := w.stockClient(t, 1, r.requester)
	responses = subscribeFlushed(t, again, responses.Subject)
	late := &nats.Msg{Subject: request.Reply, Data: []byte("late")}
	publishFlushed(t, r.responderNC, late)
	w.Resume(1, cluster.Membership)
	cluster.WaitFor(t, time.Minute, "the woken gateway to drop the response", func() error {
		publishFlushed(t, r.responderNC, late) // the others have disconnected it, so it may have missed the last one
		if m, err := responses.NextMsg(time.Millisecond); err == nil {
			t.Fatalf("the removed requester gets %q", m.Data)
		}
		count := func(result string) float64 {
			return w.Metric(cluster.Membership, `unibus_gateway_live_responses_total{result="`+result+`"}`)
		}
		if count("forbidden")+count("unavailable") == 0 {
			return errors.New("it has not")
		}
		return nil
	})
	w.WaitHealthy(time.Minute)
	wantResponses(pinned, "after it has woken up")

	w.Kill(1, cluster.Membership)
	wantResponses(pinned, "while the node's gateway is dead")
	w.Kill(1)
	wantResponses(free, "while the node is dead")
	if n := twice.Load(); n > 0 {
		t.Errorf("%d requests were delivered twice", n)
	}
}
