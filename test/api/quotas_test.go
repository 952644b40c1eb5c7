package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// Alice fills every bucket as far as she can. Services can still prove that they are
// current, and others can still revoke users, leave rooms and archive rooms. An
// operator can revoke a user with --direct even if a bucket is completely full.
func (th *threatWorld) testRevokeWorksWithFullBuckets(t *testing.T) {
	rooms := 6 // enough for alice to fill the rest of a bucket, if she could
	if cluster.Full {
		rooms = 20
	}
	alice := th.API(2, th.alice)
	room := func(i int) string { return fmt.Sprintf("/v1/rooms/fill-%d", i%rooms) }
	for i := range rooms {
		alice.Want(t, http.StatusCreated, "POST", "/v1/rooms",
			jsonObject{"room": strings.TrimPrefix(room(i), "/v1/rooms/"), "encrypted": i == 0})
		th.Join(bus.RoomID(strings.TrimPrefix(room(i), "/v1/rooms/")), th.bob, bus.Writer)
	}
	_, key := th.alice.SealKey(t, 1)
	alice.Want(t, http.StatusOK, "PUT", "/v1/me/encryption-key", key)
	var last *seal.Roster
	fills := map[string]func(i int) (method, path string, body any){
		stream.Rooms: func(i int) (string, string, any) {
			return "PATCH", room(i), jsonObject{"description": strings.Repeat("\U0001f980", bus.MaxDescription-8) + fmt.Sprint(i)}
		},
		stream.Members: func(i int) (string, string, any) {
			return "PUT", room(i) + "/members/bob", jsonObject{"role": "owner"}
		},
		stream.Users: func(i int) (string, string, any) {
			_, k := th.alice.SealKey(t, uint64(i+2))
			return "PUT", "/v1/me/encryption-key", k
		},
		stream.RoomKeys: func(int) (string, string, any) {
			next, _, body := buildEpoch(t, th.alice, "fill-0", last, map[*team.Person]bus.RoomRole{th.alice: bus.Owner})
			last = next
			return "POST", room(0) + "/epochs", body
		},
		stream.Nonces: func(int) (string, string, any) { return "GET", "/v1/me", nil },
	}
	order := []string{stream.RoomKeys, stream.Rooms, stream.Members, stream.Users}
	limits := map[string]int64{}
	for _, bucket := range []string{stream.RoomKeys, stream.Users} {
		limits[bucket] = th.fillBucketTo(t, bucket, 0.81)
	}
	if cluster.Full {
		order = append(order, stream.Nonces)
	}
	cluster.WaitReady(t, 15*time.Second, "the services to know how full the buckets are", func() error {
		for bucket, was := range limits {
			if l := th.Metric(cluster.Membership, fmt.Sprintf("unibus_kv_limit_bytes{stream=%q}", stream.Name(bucket))); l >= float64(was) {
				return fmt.Errorf("%s: %.0f bytes", bucket, l)
			}
		}
		return nil
	})
	for _, bucket := range order {
		if bucket == stream.Nonces { // last, because alice can send no request when it is full
			limits[bucket] = th.fillBucketTo(t, bucket, 0.81)
		}
		var r *team.Response
		begun := time.Now()
		for i := 0; ; i++ {
			method, path, body := fills[bucket](i)
			r = alice.Do(t, method, path, body)
			if r.Status > 299 || time.Since(begun) > 30*time.Second {
				break
			}
		}
		if r.Status == http.StatusTooManyRequests && bucket == stream.Nonces {
			t.Logf("%s: %s", bucket, r)
		} else if r.Status != http.StatusForbidden || !strings.Contains(r.String(), strings.TrimPrefix(stream.Name(bucket), "KV_")) {
			t.Errorf("alice fills %s: %s", bucket, r)
		}
		current, cancel := context.WithTimeout(t.Context(), cluster.Patience)
		if err := th.View.Barrier(current); err != nil {
			t.Errorf("no barrier while alice fills %s: %v", bucket, err)
		}
		cancel()
		th.WantClusterWorks(t, "while alice fills "+bucket)
	}
	if was := limits[stream.Nonces]; was != 0 {
		th.setBucketLimit(t, stream.Nonces, func(jetstream.StreamInfo) int64 { return was })
	}
	for c, path := range map[*team.Client]string{th.API(3, th.bob): room(1) + "/members/bob", alice: room(2)} {
		cluster.WaitFor(t, 15*time.Second, "somebody to leave", func() error {
			if r := c.Do(t, "DELETE", path, nil); r.Status != http.StatusOK {
				return fmt.Errorf("DELETE %s: %s", path, r)
			}
			return nil
		})
	}
	th.checkDirectRevokeWhenFull(t)
	th.checkRaisedLimitCountsAtOnce(t, limits[stream.Users])
	for bucket, was := range limits {
		th.setBucketLimit(t, bucket, func(jetstream.StreamInfo) int64 { return was })
	}
}

// If a bucket is completely full, the services soon lose their leases. An operator can
// still revoke a user with --direct.
func (th *threatWorld) checkDirectRevokeWhenFull(t *testing.T) {
	victim := th.AddUser("victim-direct")
	th.setBucketLimit(t, stream.Users, func(i jetstream.StreamInfo) int64 { return int64(i.State.Bytes) })
	r := th.CLI("--direct", "user", "revoke", victim.Name, "--yes")
	if r.Code != 0 || !strings.Contains(r.Stderr, "KV_UNIBUS_users was full") || !strings.Contains(r.Stdout, "revoked") {
		t.Errorf("--direct with a full bucket: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	th.WaitHealthy(time.Minute)
}

// An admin who is refused a new user raises the limit, as the hint says, and repeats the request at once.
func (th *threatWorld) checkRaisedLimitCountsAtOnce(t *testing.T, raised int64) {
	var lowered int64
	th.setBucketLimit(t, stream.Users, func(i jetstream.StreamInfo) int64 {
		lowered = int64(float64(i.State.Bytes) / 0.96)
		return lowered
	})
	cluster.WaitReady(t, 15*time.Second, "the services to know the lower limit", func() error {
		sum := th.Metric(cluster.Membership, fmt.Sprintf("unibus_kv_limit_bytes{stream=%q}", stream.Name(stream.Users)))
		if int64(sum) != lowered*int64(len(th.Nodes())) {
			return fmt.Errorf("the limits of all nodes add up to %.0f bytes", sum)
		}
		return nil
	})
	admin := th.API(1, th.Admin)
	user := jsonObject{"sign_pub": team.NewPerson(t, "late").Key().Hex(), "handle": "late", "role": "member"}
	if r := admin.Want(t, http.StatusForbidden, "POST", "/v1/users", user); !strings.Contains(r.String(), "may fill 95 %") {
		t.Errorf("a new user in a bucket that is filled to 96 %%: %s", r)
	}
	th.setBucketLimit(t, stream.Users, func(jetstream.StreamInfo) int64 { return raised })
	admin.Want(t, http.StatusCreated, "POST", "/v1/users", user)
}

// fillBucketTo lowers the limit of a bucket until the given part of it is filled, and
// returns the limit from before. It fills the bucket with messages that look like
// barriers and expire after five minutes.
func (th *threatWorld) fillBucketTo(t *testing.T, bucket string, filled float64) (was int64) {
	t.Helper()
	js, err := jetstream.New(th.Ops(), jetstream.WithPublishAsyncMaxPending(10_000))
	if err != nil {
		t.Fatal(err)
	}
	size, filling := 60<<10, 1<<20
	if bucket == stream.Nonces {
		size = 900
	}
	if cluster.Full {
		filling = 4 << 20
	}
	for i := range filling / size {
		m := nats.NewMsg(stream.Subject(bucket, fmt.Sprintf("%sfill.%d", stream.BarrierPrefix, i)))
		m.Data = make([]byte, size)
		m.Header.Set("Nats-TTL", "5m")
		if _, err := js.PublishMsgAsync(m); err != nil {
			t.Fatal(err)
		}
	}
	select {
	case <-js.PublishAsyncComplete():
	case <-time.After(time.Minute):
		t.Fatalf("%s takes nothing", bucket)
	}
	th.setBucketLimit(t, bucket, func(i jetstream.StreamInfo) int64 {
		was = i.Config.MaxBytes
		return int64(float64(i.State.Bytes) / filled)
	})
	return was
}

// setBucketLimit sets the limit of a bucket to the number of bytes that change returns.
func (th *threatWorld) setBucketLimit(t *testing.T, bucket string, change func(jetstream.StreamInfo) int64) {
	t.Helper()
	js, err := jetstream.New(th.Ops())
	if err != nil {
		t.Fatal(err)
	}
	s, err := js.Stream(t.Context(), stream.Name(bucket))
	if err != nil {
		t.Fatal(err)
	}
	cfg := s.CachedInfo().Config
	cfg.MaxBytes = change(*s.CachedInfo())
	if _, err := js.UpdateStream(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
}

// Many large requests of one user that never end do not keep another user from making
// a key for a room.
func (th *threatWorld) testStalledRequestsBlockNobody(t *testing.T) {
	alice, bob := th.API(1, th.alice), th.API(1, th.bob)
	alice.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "slow", "encrypted": true})
	bob.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "brisk", "encrypted": true})
	slowly, stop := context.WithCancel(t.Context())
	defer stop()
	answers := make(chan int, 60)
	for i := range 60 {
		go func() {
			r, err := alice.Send(slowly, team.Request{
				Method: "POST", Path: []string{"/v1/rooms/nowhere/epochs", "/v1/rooms/slow/epochs"}[i%2],
				Body: make([]byte, 1<<20), Stream: true,
				Edit: func(r *http.Request) {
					r.GetBody = func() (io.ReadCloser, error) { return stalledBody{slowly}, nil }
				},
			})
			if err != nil {
				r = &team.Response{}
			}
			answers <- r.Status
		}()
	}
	got := map[int]int{}
	for range 57 { // the other three may stay open
		select {
		case status := <-answers:
			got[status]++
		case <-time.After(8 * time.Second): // after 10 s the node gives up on the bodies
			t.Fatalf("answered were %v of 60", got)
		}
	}
	if got[http.StatusNotFound] != 30 || got[http.StatusTooManyRequests] != 27 {
		t.Errorf("alice was answered %v", got)
	}
	for range 6 {
		if r := bob.Do(t, "POST", "/v1/rooms/brisk/epochs", jsonObject{}); r.Status != http.StatusBadRequest {
			t.Errorf("bob: %s", r)
		}
	}
	th.WantClusterWorks(t, "beside slow requests")
}

// stalledBody is a request body that never sends a byte.
type stalledBody struct{ ctx context.Context }

func (s stalledBody) Read([]byte) (int, error) {
	<-s.ctx.Done()
	return 0, s.ctx.Err()
}

func (stalledBody) Close() error { return nil }

// A member who sends many messages cannot keep others from publishing in a room. Several together cannot
// remove its recent messages.
func (th *threatWorld) testFloodCannotEvictHistory(t *testing.T) {
	th.AddRoom("log", th.alice, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 1 << 20}})
	carol := th.AddUser("carol-floods")
	th.Join("log", th.bob, bus.Writer)
	th.Join("log", carol, bus.Writer)
	connections := map[*team.Person]*nats.Conn{
		th.alice: th.ConnectNATS(t, 1, th.alice),
		th.bob:   th.ConnectNATS(t, 1, th.bob), carol: th.ConnectNATS(t, 1, carol),
	}
	say := func(p *team.Person, text string) (said protocol.Recorded) {
		t.Helper()
		nc := connections[p]
		cluster.WaitFor(t, 20*time.Second, "an answer of the recorder", func() error {
			m, err := nc.Request(protocol.RoomSubject("log", p.Key(), "x"), []byte(text), cluster.Patience)
			if err == nil {
				said = protocol.Recorded{}
				err = json.Unmarshal(m.Data, &said)
			}
			if err == nil && said.Code == bus.Unavailable { // no stream yet, or too fast
				err = errors.New(said.Detail)
			}
			return err
		})
		return said
	}
	first := say(th.alice, "remember this")
	if first.Seq == 0 {
		t.Fatalf("%+v", first)
	}
	flood := func(p *team.Person) {
		refused := 0
		for range 20 {
			if said := say(p, strings.Repeat("x", 100_000)); said.Code == bus.Conflict {
				refused++
			}
		}
		if refused == 0 {
			t.Errorf("%s was told nothing", p.Name)
		}
	}
	flood(th.bob)
	if said := say(th.alice, strings.Repeat("still here ", 6000)); said.Seq == 0 {
		t.Errorf("bob keeps alice from speaking: %+v", said)
	}
	flood(carol)
	var page struct{ Messages []bus.StoredMessage }
	th.API(1, th.alice).Want(t, http.StatusOK, "GET", "/v1/rooms/log/messages", nil).Decode(t, &page)
	if !slices.ContainsFunc(page.Messages, func(m bus.StoredMessage) bool { return m.Seq == first.Seq }) {
		t.Errorf("what alice has said is gone: %d messages are left", len(page.Messages))
	}
	th.WantClusterWorks(t, "beside a full room")
}

// A member who has used up one of their quotas is refused, also with another key, until an admin raises the
// quota. Other members are not affected.
func (th *threatWorld) testQuotaIsPerUser(t *testing.T) {
	root, carol := th.API(1, th.Admin), th.AddUser("carol")
	durable := func(p *team.Person, room string, size int64) *team.Response {
		body := fmt.Appendf(nil, `{"room":%q,"durable":true,"retention":{"max_age_seconds":0,"max_bytes":%d,"max_messages":0}}`, room, size)
		r, err := th.API(2, p).Send(t.Context(), team.Request{Method: "POST", Path: "/v1/rooms", Body: body})
		if err != nil {
			t.Error(err)
			return &team.Response{}
		}
		return r
	}
	if r := durable(carol, "large", 512<<20); r.Status != http.StatusCreated {
		t.Fatal(r)
	}
	if r := durable(carol, "more", 1<<20); r.Status != http.StatusConflict ||
		!strings.Contains(r.String(), "the budget of carol is used up") {
		t.Errorf("beyond the budget: %s", r)
	}
	var atOnce sync.WaitGroup
	var made atomic.Int64
	for i := range 8 { // each would fit alone
		atOnce.Go(func() {
			if durable(th.alice, fmt.Sprintf("half-%d", i), 200<<20).Status == http.StatusCreated {
				made.Add(1)
			}
		})
	}
	if atOnce.Wait(); made.Load() != 2 {
		t.Errorf("%d rooms of 200 MiB at once, and 512 MiB may be reserved", made.Load())
	}
	if r := durable(th.bob, "small", 1<<20); r.Status != http.StatusCreated {
		t.Errorf("bob: %s", r)
	}
	th.WantClusterWorks(t, "beside those who have used up their budgets")
	successor := team.NewPerson(t, "carol")
	th.API(1, carol).Want(t, http.StatusOK, "POST", "/v1/users/carol/rotate", jsonObject{"sign_pub": successor.Key().NKey()})
	if r := durable(successor, "another-key", 1<<20); r.Status != http.StatusConflict {
		t.Errorf("with another key: %s", r)
	}
	if r := th.API(2, successor).Do(t, "PATCH", "/v1/rooms/large",
		jsonObject{"retention": bus.Retention{MaxBytes: 1 << 30}}); r.Status != http.StatusConflict {
		t.Errorf("a room that grows: %s", r)
	}
	root.Want(t, http.StatusOK, "PATCH", "/v1/users/carol", jsonObject{"budget": 2})
	if r := durable(successor, "raised", 1<<20); r.Status != http.StatusCreated {
		t.Errorf("with a raised budget: %s", r)
	}
	var out struct{ Budget record.Quota }
	th.API(1, successor).Want(t, http.StatusOK, "GET", "/v1/me/budget", nil).Decode(t, &out)
	if b := out.Budget; b.Rooms != (bus.QuotaUsage{Used: 2, Limit: 1000}) || b.Reserved != (bus.QuotaUsage{Used: 513 << 20, Limit: 1 << 30}) {
		t.Errorf("%+v", b)
	}
	// A raised limit counts against the quota of the owner who raised it, even if the room's creator has no
	// quota.
	root.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "common", "durable": true})
	root.Want(t, http.StatusOK, "PUT", "/v1/rooms/common/members/bob", jsonObject{"role": "owner"})
	raise := func(mib int64) *team.Response {
		return th.API(2, th.bob).Do(t, "PATCH", "/v1/rooms/common", jsonObject{"retention": bus.Retention{MaxBytes: mib << 20}})
	}
	if r := raise(600); r.Status != http.StatusConflict || !strings.Contains(r.String(), "the budget of bob") {
		t.Errorf("bob takes everybody's space: %s", r)
	}
	if r := raise(100); r.Status != http.StatusOK {
		t.Errorf("bob raises a room within his budget: %s", r)
	}
	if th.API(1, th.bob).Want(t, http.StatusOK, "GET", "/v1/me/budget", nil).Decode(t, &out); out.Budget.Reserved.Used != 101<<20 {
		t.Errorf("bob pays for %+v", out.Budget.Reserved)
	}
	root.Want(t, http.StatusOK, "DELETE", "/v1/rooms/common?messages=purge", nil)
	for _, room := range []string{"large", "raised"} { // frees the space for other tests
		th.API(1, successor).Want(t, http.StatusOK, "DELETE", "/v1/rooms/"+room+"?messages=purge", nil)
	}
}

// A program that connects again and again soon has to wait, and other users do not.
func (th *threatWorld) testReconnectLoopIsRateLimited(t *testing.T) {
	dave := th.AddUser("dave")
	var loops sync.WaitGroup
	var in atomic.Int64
	for range 20 {
		loops.Go(func() {
			for range 50 {
				if v, _ := th.TryLogin(1, dave); v != team.LoginAccepted {
					return
				}
				in.Add(1)
			}
		})
	}
	loops.Wait()
	if n := in.Load(); n < 30 || n > 300 { // each auth service counts separately
		t.Errorf("%d connects of a loop were answered, of 1,000", n)
	}
	if v, err := th.TryLogin(1, th.bob); v != team.LoginAccepted {
		t.Errorf("bob is %s beside it: %v", v, err)
	}
}
