package upstream

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
)

func (s *servers) monitor(t *testing.T, i int) *sys.Monitor {
	t.Helper()
	monitor, err := sys.NewMonitor("http://" + s.address(monitorPorts+i))
	if err != nil {
		t.Fatal(err)
	}
	return monitor
}

// counters are the figures of one server, for the account BUS.
type counters struct{ sent, delivered, received int64 }

// readCounters reads what the open and closed connections have sent, what the subscriptions to "stored" were given, and what
// the account has received from the server's own clients.
func readCounters(t *testing.T, monitor *sys.Monitor) (c counters, err error) {
	for _, query := range []string{"state=open&sort=last", "state=closed&sort=stop"} {
		var list struct {
			Connections []struct {
				Sent          int64 `json:"in_msgs"`
				Subscriptions []struct {
					Subject  string
					Messages int64 `json:"msgs"`
				} `json:"subscriptions_list_detail"`
			}
		}
		err = errors.Join(err, monitor.Read(t.Context(), "/connz?auth=true&acc=BUS&subs=detail&"+query, &list))
		for _, conn := range list.Connections {
			c.sent += conn.Sent
			for _, sub := range conn.Subscriptions {
				if sub.Subject == "stored" {
					c.delivered += sub.Messages
				}
			}
		}
	}
	var stats struct {
		Accounts []struct {
			Name     string `json:"acc"`
			Received struct {
				Msgs   int64
				Routes struct{ Msgs int64 }
			}
		} `json:"account_statz"`
	}
	err = errors.Join(err, monitor.Read(t.Context(), "/accstatz?unused=true", &stats))
	for _, a := range stats.Accounts {
		if a.Name == "BUS" {
			c.received = a.Received.Msgs - a.Received.Routes.Msgs
		}
	}
	return c, err
}

// The message rates are made of these counters: a connection counts what it has sent, also without a subscriber and after it has
// closed; a subscription counts what it was given, also from another server; and an account's messages from other servers can be
// told apart. If this fails, the web UI and the metrics show wrong rates.
func TestMessageCounters(t *testing.T) {
	s := start(t, 2, "http: $MONITOR\n")
	sender := s.connect(t, 0, "bus")
	recorder := s.connect(t, 1, "bus")
	if _, err := recorder.QueueSubscribe("stored", "recorders", func(*nats.Msg) {}); err != nil {
		t.Fatal(err)
	}
	monitors := []*sys.Monitor{s.monitor(t, 0), s.monitor(t, 1)}
	cluster.WaitReady(t, 30*time.Second, "the subscription on the other server", func() error {
		var routes struct {
			Routes []struct {
				Subscriptions []string `json:"subscriptions_list"`
			}
		}
		err := monitors[0].Read(t.Context(), "/routez?subs=1", &routes)
		for _, route := range routes.Routes {
			if slices.Contains(route.Subscriptions, "stored") {
				return nil
			}
		}
		return errors.Join(err, errors.New("no route has it"))
	})
	for subject, n := range map[string]int{"stored": 20, "plain": 7} {
		for range n {
			if err := sender.Publish(subject, nil); err != nil {
				t.Fatal(err)
			}
		}
	}
	wantCounters := func() error {
		for i, want := range []counters{{sent: 27, received: 27}, {delivered: 20}} {
			if got, err := readCounters(t, monitors[i]); err != nil || got != want {
				return errors.Join(err, fmt.Errorf("server %d has %+v, want %+v", i, got, want))
			}
		}
		return nil
	}
	cluster.WaitFor(t, 10*time.Second, "the counters", wantCounters)
	sender.Close()
	cluster.WaitFor(t, 10*time.Second, "the counters of a closed connection", func() error {
		var open struct{ Total int }
		if err := monitors[0].Read(t.Context(), "/connz?acc=BUS", &open); err != nil || open.Total > 0 {
			return errors.Join(err, errors.New("the connection is still open"))
		}
		return wantCounters()
	})
}
