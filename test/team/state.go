package team

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// OpenConnections returns the connections of a user that the servers report as open, as
// "n1/17": node and connection id. Every node must answer. sys is a connection of
// the system account.
func (w *World) OpenConnections(sys *nats.Conn, p *Person) []string {
	w.T.Helper()
	inbox := sys.NewInbox()
	sub, err := sys.SubscribeSync(inbox)
	if err != nil {
		w.T.Fatal(err)
	}
	defer func() { _ = sub.Unsubscribe() }()
	body := fmt.Sprintf(`{"auth":true,"acc":"BUS","user":%q}`, p.key.NKey())
	if err := sys.PublishRequest("$SYS.REQ.SERVER.PING.CONNZ", inbox, []byte(body)); err != nil {
		w.T.Fatal(err)
	}
	var out []string
	for range w.Nodes() {
		m, err := sub.NextMsg(cluster.Patience)
		if err != nil {
			w.T.Fatalf("not every server answers: %v", err)
		}
		var answer struct {
			Server struct {
				Name string `json:"name"`
			} `json:"server"`
			Data struct {
				Connections []struct {
					CID uint64 `json:"cid"`
				} `json:"connections"`
			} `json:"data"`
		}
		if err := json.Unmarshal(m.Data, &answer); err != nil {
			w.T.Fatal(err)
		}
		for _, c := range answer.Data.Connections {
			out = append(out, fmt.Sprintf("%s/%d", answer.Server.Name, c.CID))
		}
	}
	slices.Sort(out)
	return out
}

// Metric returns the sum of one metric, or of one of its series, over all nodes of
// a service that answer.
func (w *World) Metric(s cluster.Service, name string) (sum float64) {
	w.T.Helper()
	for _, i := range w.Nodes() {
		resp, err := http.Get(w.AdminURL(i, s) + "/metrics")
		if err != nil {
			continue
		}
		body, err := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		if err != nil {
			w.T.Fatal(err)
		}
		for line := range strings.Lines(string(body)) {
			var v float64
			if rest, ok := strings.CutPrefix(line, name); ok && (rest[0] == ' ' || rest[0] == '{') {
				if _, err := fmt.Sscan(rest[strings.LastIndexByte(rest, ' ')+1:], &v); err != nil {
					w.T.Fatalf("%s: %v", line, err)
				}
				sum += v
			}
		}
	}
	return sum
}

// WantNoSweepFindings fails the test if a sweep has found a connection that should have
// been closed before.
func (w *World) WantNoSweepFindings() {
	w.T.Helper()
	if n := w.Metric(cluster.Authcallout, "unibus_enforce_sweep_findings_total"); n != 0 {
		w.T.Errorf("sweeps found %v connections that should have been closed before", n)
	}
}

// CountRevisions returns the number of records of each key in a bucket. keys is a pattern
// such as "*".
func (w *World) CountRevisions(t testing.TB, bucket, keys string) map[string]uint64 {
	t.Helper()
	var info *jetstream.StreamInfo
	cluster.WaitReady(t, 30*time.Second, "the bucket to be read", func() error { // its leader may have died just now
		js, err := jetstream.New(w.Ops())
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		s, err := js.Stream(ctx, stream.Name(bucket))
		if err == nil {
			info, err = s.Info(ctx, jetstream.WithSubjectFilter("$KV."+bucket+"."+keys))
		}
		return err
	})
	out := map[string]uint64{}
	for subject, n := range info.State.Subjects {
		out[strings.TrimPrefix(subject, "$KV."+bucket+".")] = n
	}
	return out
}

// WaitForReplicas waits until each replica of a durable room has this number of messages. Any replica may answer a read,
// and a follower removes messages a moment after its leader.
func (w *World) WaitForReplicas(t testing.TB, room bus.RoomID, messages uint64) {
	t.Helper()
	nc := w.In(t).Sys()
	cluster.WaitFor(t, 30*time.Second, fmt.Sprintf("%d messages in each replica of room %s", messages, room), func() error {
		held, err := sys.ReplicasByServer(t.Context(), nc, len(w.Nodes()))
		if err != nil {
			return err
		}
		for _, i := range w.Nodes() {
			if n := held[w.Node(i)][bus.RoomStream(room)].Messages; n != messages {
				return fmt.Errorf("%s has %d", w.Node(i), n)
			}
		}
		return nil
	})
}

// DeleteStream deletes a stream of account CTRL.
func (w *World) DeleteStream(name string) error {
	js, err := w.Ops().JetStream()
	if err != nil {
		return err
	}
	return js.DeleteStream(name)
}

// SetStreamMaxBytes sets the limit of a stream, in bytes, and returns the previous limit.
func SetStreamMaxBytes(t testing.TB, ops *nats.Conn, name string, bytes int64) (previous int64) {
	t.Helper()
	js, err := jetstream.New(ops)
	if err != nil {
		t.Fatal(err)
	}
	s, err := js.Stream(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	config := s.CachedInfo().Config
	previous = config.MaxBytes
	config.MaxBytes = bytes
	if _, err := js.UpdateStream(t.Context(), config); err != nil {
		t.Fatal(err)
	}
	return previous
}

// MetaLeader returns the node that leads the JetStream cluster, if all servers that
// answer agree.
func MetaLeader(ctx context.Context, c *cluster.Cluster) (int, error) {
	return agreedLeader(ctx, c, "/jsz", func(body []byte) (string, error) {
		var j struct {
			Meta struct {
				Leader string `json:"leader"`
			} `json:"meta_cluster"`
		}
		err := json.Unmarshal(body, &j)
		return j.Meta.Leader, err
	})
}

// UsersLeader returns the node that leads the bucket of users.
func UsersLeader(ctx context.Context, c *cluster.Cluster) (int, error) {
	return StreamLeader(ctx, c, "KV_UNIBUS_users")
}

// StreamLeader returns the node that leads a stream of account CTRL.
func StreamLeader(ctx context.Context, c *cluster.Cluster, name string) (int, error) {
	return agreedLeader(ctx, c, "/jsz?acc=CTRL&streams=true", func(body []byte) (string, error) {
		var j struct {
			Accounts []struct {
				Streams []struct {
					Name    string `json:"name"`
					Cluster struct {
						Leader string `json:"leader"`
					} `json:"cluster"`
				} `json:"stream_detail"`
			} `json:"account_details"`
		}
		err := json.Unmarshal(body, &j)
		for _, a := range j.Accounts {
			for _, s := range a.Streams {
				if s.Name == name {
					return s.Cluster.Leader, err
				}
			}
		}
		return "", err
	})
}

// agreedLeader asks every server for the leader. It returns an error unless all that answer
// name the same node.
func agreedLeader(ctx context.Context, c *cluster.Cluster, path string, leader func([]byte) (string, error)) (int, error) {
	leaders := map[string]bool{}
	for _, i := range c.Nodes() {
		body, err := c.Monitor(ctx, i, path)
		if err != nil {
			continue // this node is down
		}
		name, err := leader(body)
		if err != nil {
			return 0, err
		}
		leaders[name] = true
	}
	for _, i := range c.Nodes() {
		if len(leaders) == 1 && leaders[c.Node(i)] {
			return i, nil
		}
	}
	return 0, fmt.Errorf("no agreed leader: %v", leaders)
}

// WantClusterWorks checks that the cluster works for others while a test misuses it. A revoke
// must return before a lease would have ended, and close the user's connection. Then every node
// must refuse that user and admit the admin.
func (w *World) WantClusterWorks(t testing.TB, when string) {
	t.Helper()
	root := w.API(1, w.Admin)
	revoked := NewPerson(t, "gone")
	user := "/v1/users/" + revoked.Key().Hex()
	root.Want(t, http.StatusCreated, "POST", "/v1/users",
		map[string]any{"sign_pub": revoked.Key().Hex(), "handle": "gone-" + revoked.Key().Hex()[:12], "role": "member"})
	open := w.ConnectRaw(2, revoked)
	began, limit := time.Now(), tier.Limit(5*time.Second, lease.MaxLease)
	if c := root.Want(t, http.StatusOK, "POST", user+"/revoke", nil).Change(t); !c.Verified || time.Since(began) > limit {
		t.Errorf("%s, a revoke after %s: %+v", when, time.Since(began), c)
	}
	WantClosed(t, open)
	w.In(t).WantLoginResult(LoginDenied, revoked)
	w.In(t).WantLoginResult(LoginAccepted, w.Admin)
}

// AgeEpochs makes the epochs of an encrypted room older. Nothing else may change them
// meanwhile.
func (w *World) AgeEpochs(room bus.RoomID, age func(epoch uint64) time.Duration) {
	w.T.Helper()
	js := stream.JetStream(w.Ops())
	keyStream, err := js.Stream(w.T.Context(), stream.Name(stream.RoomKeys))
	for epoch := uint64(1); err == nil; epoch++ {
		subject := stream.Subject(stream.RoomKeys, fmt.Sprintf("%s.%d", room, epoch))
		m, last := keyStream.GetLastMsgForSubject(w.T.Context(), subject)
		if errors.Is(last, jetstream.ErrMsgNotFound) {
			return
		}
		if err = last; err != nil {
			break
		}
		record := map[string]any{}
		if err = json.Unmarshal(m.Data, &record); err != nil {
			break
		}
		record["created_at"] = m.Time.Add(-age(epoch)).UTC().Truncate(time.Millisecond)
		value, _ := json.Marshal(record) // it was JSON
		_, err = js.Publish(w.T.Context(), subject, value)
	}
	w.T.Fatalf("the epochs of room %s: %v", room, err)
}
