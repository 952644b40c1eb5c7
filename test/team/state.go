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
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// OpenConnections returns p's open connections as the servers report them, sorted and in the form "n1/17" (node and
// connection ID). It fails the test unless every node answers. sys must be connected to the system account.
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

	var conns []string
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
			conns = append(conns, fmt.Sprintf("%s/%d", answer.Server.Name, c.CID))
		}
	}

	slices.Sort(conns)
	return conns
}

// Metric returns the sum of a service's metric over all nodes that respond. name is either a metric's name, which sums
// all its series, or one series with its labels.
func (w *World) Metric(s cluster.Service, name string) (sum float64) {
	w.T.Helper()
	for _, i := range w.Nodes() {
		resp, err := http.Get(w.AdminURL(i, s) + "/metrics")
		if err != nil {
			continue // the node may be down
		}
		body, err := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		if err != nil {
			w.T.Fatal(err)
		}

		// A sample's line is "name value" or "name{labels} value".
		for line := range strings.Lines(string(body)) {
			var value float64
			if rest, ok := strings.CutPrefix(line, name); ok && (rest[0] == ' ' || rest[0] == '{') {
				if _, err := fmt.Sscan(rest[strings.LastIndexByte(rest, ' ')+1:], &value); err != nil {
					w.T.Fatalf("%s: %v", line, err)
				}
				sum += value
			}
		}
	}
	return sum
}

// WantNoSweepFindings fails the test if the auth service's periodic check has found a connection that should already
// have been closed.
func (w *World) WantNoSweepFindings() {
	w.T.Helper()
	if n := w.Metric(cluster.Authcallout, "unibus_enforce_sweep_findings_total"); n != 0 {
		w.T.Errorf("sweeps found %v connections that should have been closed before", n)
	}
}

// CountRevisions returns the number of stored revisions of each key in a bucket. keys is a subject pattern, such as
// "*".
func (w *World) CountRevisions(t testing.TB, bucket, keys string) map[string]uint64 {
	t.Helper()
	var info *jetstream.StreamInfo

	// Retry, because the bucket's leader may have just died.
	cluster.WaitReady(t, 30*time.Second, "the bucket to be read", func() error {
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

	revisions := map[string]uint64{}
	for subject, n := range info.State.Subjects {
		revisions[strings.TrimPrefix(subject, "$KV."+bucket+".")] = n
	}
	return revisions
}

// WaitForReplicas waits until each replica of a durable room's stream has exactly the given number of messages. Tests
// need this because any replica may answer a read, and a follower removes messages slightly later than its leader.
func (w *World) WaitForReplicas(t testing.TB, room bus.RoomID, messages uint64) {
	t.Helper()
	nc := w.In(t).Sys()
	cluster.WaitFor(t, 30*time.Second, fmt.Sprintf("%d messages in each replica of room %s", messages, room), func() error {
		replicas, err := sys.ReplicasByServer(t.Context(), nc, len(w.Nodes()))
		if err != nil {
			return err
		}
		for _, i := range w.Nodes() {
			if n := replicas[w.Node(i)][protocol.RoomStream(room)].Messages; n != messages {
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

// SetStreamMaxBytes sets a stream's size limit in bytes, and returns the previous limit.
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

// MetaLeader returns the number of the node that leads the JetStream cluster. It returns an error unless all servers
// that respond agree.
func MetaLeader(ctx context.Context, c *cluster.Cluster) (int, error) {
	return agreedLeader(ctx, c, "/jsz", func(body []byte) (string, error) {
		var jsz struct {
			Meta struct {
				Leader string `json:"leader"`
			} `json:"meta_cluster"`
		}
		err := json.Unmarshal(body, &jsz)
		return jsz.Meta.Leader, err
	})
}

// UsersLeader returns the number of the node that leads the users bucket.
func UsersLeader(ctx context.Context, c *cluster.Cluster) (int, error) {
	return StreamLeader(ctx, c, "KV_UNIBUS_users")
}

// StreamLeader returns the number of the node that leads the named stream in the control account, CTRL. It returns an
// error unless all servers that respond agree.
func StreamLeader(ctx context.Context, c *cluster.Cluster, name string) (int, error) {
	return agreedLeader(ctx, c, "/jsz?acc=CTRL&streams=true", func(body []byte) (string, error) {
		var jsz struct {
			Accounts []struct {
				Streams []struct {
					Name    string `json:"name"`
					Cluster struct {
						Leader string `json:"leader"`
					} `json:"cluster"`
				} `json:"stream_detail"`
			} `json:"account_details"`
		}
		err := json.Unmarshal(body, &jsz)

		for _, a := range jsz.Accounts {
			for _, s := range a.Streams {
				if s.Name == name {
					return s.Cluster.Leader, err
				}
			}
		}
		return "", err
	})
}

// agreedLeader requests a monitoring path from every server, and extracts a leader's name from each response with
// parseLeader. It returns that node's number, or an error unless all servers that respond name the same node.
func agreedLeader(ctx context.Context, c *cluster.Cluster, path string, parseLeader func([]byte) (string, error)) (int, error) {
	leaders := map[string]bool{}
	for _, i := range c.Nodes() {
		body, err := c.Monitor(ctx, i, path)
		if err != nil {
			continue // this node is down
		}
		name, err := parseLeader(body)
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

// WantClusterWorks checks that the cluster still works for others while a test abuses it, by adding and revoking a
// user. when describes the situation in failure messages.
func (w *World) WantClusterWorks(t testing.TB, when string) {
	t.Helper()
	adminAPI := w.API(1, w.Admin)
	revoked := NewPerson(t, "gone")
	userPath := "/v1/users/" + revoked.Key().Hex()
	adminAPI.Want(t, http.StatusCreated, "POST", "/v1/users",
		map[string]any{"sign_pub": revoked.Key().Hex(), "handle": "gone-" + revoked.Key().Hex()[:12], "role": "member"})
	conn := w.ConnectRaw(2, revoked)

	// The revocation must be confirmed before a lease would have expired, and must close the user's connection.
	began, limit := time.Now(), tier.Limit(5*time.Second, lease.MaxLease)
	if result := adminAPI.Want(t, http.StatusOK, "POST", userPath+"/revoke", nil).Change(t); !result.Verified || time.Since(began) > limit {
		t.Errorf("%s, a revoke after %s: %+v", when, time.Since(began), result)
	}
	WantClosed(t, conn)

	// Every node must then reject that user, and still accept the admin.
	w.In(t).WantLoginResult(LoginDenied, revoked)
	w.In(t).WantLoginResult(LoginAccepted, w.Admin)
}

// AgeEpochs backdates each epoch (key generation) of an encrypted room by the duration that age returns for it. Nothing
// else may change the epochs at the same time.
func (w *World) AgeEpochs(room bus.RoomID, age func(epoch uint64) time.Duration) {
	w.T.Helper()
	js := stream.JetStream(w.Ops())
	keyStream, err := js.Stream(w.T.Context(), stream.Name(stream.RoomKeys))

	// Epochs are numbered from 1. Running out of epochs is the only successful exit: the loop ends only on an error.
	for epoch := uint64(1); err == nil; epoch++ {
		subject := stream.Subject(stream.RoomKeys, fmt.Sprintf("%s.%d", room, epoch))
		m, getErr := keyStream.GetLastMsgForSubject(w.T.Context(), subject)
		if errors.Is(getErr, jetstream.ErrMsgNotFound) {
			return
		}
		if err = getErr; err != nil {
			break
		}

		record := map[string]any{}
		if err = json.Unmarshal(m.Data, &record); err != nil {
			break
		}
		record["created_at"] = m.Time.Add(-age(epoch)).UTC().Truncate(time.Millisecond)
		value, _ := json.Marshal(record) // can't fail: it was decoded from JSON
		_, err = js.Publish(w.T.Context(), subject, value)
	}

	w.T.Fatalf("the epochs of room %s: %v", room, err)
}
