package api

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// TestInsiders checks what members, operators and thieves of a service's key cannot do
// on a live cluster: T22, T41, T43 to T46, T52 to T54 and T64 of the threat
// model.
func TestInsiders(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	n := &insiderWorld{apiWorld: newAPIWorld(t, cluster.Options{})}
	n.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "ops"})
	n.AdminClient.MustChange(t, "PUT", "/v1/rooms/ops/members/alice", jsonObject{"role": "writer"})
	n.AdminClient.MustChange(t, "PUT", "/v1/rooms/ops/members/bob", jsonObject{"role": "reader"})
	for _, s := range []struct {
		name string
		test func(*testing.T)
	}{
		{"T22 subscription limit holds", n.testSubscriptionLimitHolds},
		{"T22 oversized payload is rejected", n.testOversizedPayloadIsRejected},
		{"T22 slow consumer is disconnected", n.testSlowConsumerIsDisconnected},
		{"T41 membership key cannot rewrite history", n.testMembershipKeyCannotRewriteHistory},
		{"T41 auth service key cannot write", n.testAuthServiceKeyCannotWrite},
		{"T43 concurrent adds succeed once", n.testConcurrentAddsSucceedOnce},
		{"T44 second bootstrap is rejected", n.testSecondBootstrapIsRejected},
		{"T45 last admin cannot be removed", n.testLastAdminCannotBeRemoved},
		{"T45 mutual revoke leaves one admin", n.testMutualRevokeLeavesOneAdmin},
		{"T52 revoke follows rotated key", n.testRevokeFollowsRotatedKey},
		{"T52 revoke beats repeated rotation", n.testRevokeBeatsRepeatedRotation},
		{"T52 revoke survives concurrent change", n.testRevokeSurvivesConcurrentChange},
		{"T53 program handles are reserved", n.testProgramHandlesAreReserved},
		{"T64 full audit log keeps access changes", n.testFullAuditLogKeepsAccessChanges},
		{"T54 invitations cannot disconnect", n.testInvitationsCannotDisconnect},
		{"T54 auto accept is rate limited", n.testAutoAcceptIsRateLimited},
		{"T54 invitations use no room quota", n.testInvitationsUseNoRoomQuota},
		{"T46 secrets", n.secrets}, // last, because it searches everything that the others have left behind
	} {
		t.Run(s.name, s.test)
	}
}

type insiderWorld struct {
	*apiWorld
	sentSecrets [][]byte // secrets that the tests have sent, beside those in files
}

// A connection that has used up its subscriptions is refused another one. Other users
// are not affected.
func (w *insiderWorld) testSubscriptionLimitHolds(t *testing.T) {
	const most = 512 + 7 // for one room
	greedy, other := w.ConnectRaw(1, w.Alice), w.ConnectRaw(1, w.Bob)
	for i := range most {
		if err := greedy.Sub("room.ops.>", "", fmt.Sprint(i+1)); err != nil {
			t.Fatalf("subscription %d: %v", i+1, err)
		}
	}
	err := greedy.Sub("room.ops.>", "", "beyond")
	if !errors.Is(err, wire.ErrDenied) || !strings.Contains(strings.ToLower(err.Error()), "maximum subscriptions") {
		t.Errorf("subscription %d: %v", most+1, err)
	}
	if err := other.Sub("room.ops.>", "", "1"); err != nil {
		t.Errorf("somebody else: %v", err)
	}
	greedy.Close()
	other.Close()
}

// A testOversizedPayloadIsRejected or protocol line that is longer than the servers allow reaches nobody, and
// closes the connection that sent it.
func (w *insiderWorld) testOversizedPayloadIsRejected(t *testing.T) {
	reader := w.ConnectRaw(2, w.Bob)
	if err := reader.Sub("room.ops.>", "", "1"); err != nil {
		t.Fatal(err)
	}
	subject := "room.ops." + w.Alice.Key().NKey() + "."
	largest := strings.Repeat("x", 1<<20)
	for what, c := range map[string]struct{ subject, payload, says string }{
		"payload": {subject + "big", largest + "x", "maximum payload"},
		"line":    {subject + strings.Repeat("x", 4<<10), "", "maximum control line"},
	} {
		writer := w.ConnectRaw(1, w.Alice)
		err := writer.Pub(c.subject, "", c.payload)
		// The server closes the connection without reading the rest, so its reason may
		// be lost.
		if err == nil || (errors.Is(err, wire.ErrDenied) && !strings.Contains(strings.ToLower(err.Error()), c.says)) {
			t.Errorf("%s: %v", what, err)
		}
		if writer.Flush() == nil {
			t.Errorf("%s: the connection goes on", what)
		}
	}
	writer := w.ConnectRaw(1, w.Alice)
	cluster.WaitFor(t, 10*time.Second, "a message of exactly the limit", func() error {
		if err := writer.Pub(subject+"fits", "", largest); err != nil {
			return err
		}
		return reader.Flush()
	})
	for _, m := range reader.Messages {
		if !strings.HasSuffix(m.Subject, ".fits") {
			t.Errorf("heard %s of %d bytes", m.Subject, len(m.Payload))
		}
	}
	writer.Close()
	reader.Close()
}

// A subscriber that does not read is disconnected. One that reads gets every message,
// and the publisher is not blocked.
func (w *insiderWorld) testSlowConsumerIsDisconnected(t *testing.T) {
	slow := w.ConnectRaw(3, w.Bob)
	if err := slow.Sub("room.ops.>", "", "1"); err != nil {
		t.Fatal(err)
	}
	sys := w.Sys()
	cluster.WaitReady(t, 10*time.Second, "the servers to notice that bob's earlier connections are closed", func() error {
		if got := len(w.OpenConnections(sys, w.Bob)); got != 1 {
			return fmt.Errorf("bob has %d connections", got)
		}
		return nil
	})
	client := func(p *team.Person, node int) *nats.Conn {
		nc, err := nats.Connect(w.NATSURL(node), p.Options(w.CA())...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
		return nc
	}
	var heard atomic.Int64
	sub, err := client(w.Alice, 3).Subscribe("room.ops.>", func(*nats.Msg) { heard.Add(1) })
	if err != nil {
		t.Fatal(err)
	}
	if err := sub.SetPendingLimits(-1, -1); err != nil {
		t.Fatal(err)
	}
	writer := client(w.Alice, 3)
	block := bytes.Repeat([]byte("x"), 1<<19)
	sent := int64(0)
	cluster.WaitFor(t, time.Minute, "the reader who does not read to be closed", func() error {
		if got := heard.Load(); got != sent { // wait, or the subscriber that reads would fall behind too
			return fmt.Errorf("who reads has %d of %d", got, sent)
		}
		for range 20 {
			if err := writer.Publish("room.ops."+w.Alice.Key().NKey()+".flood", block); err != nil {
				return err
			}
			sent++
		}
		if err := writer.FlushTimeout(cluster.Patience); err != nil {
			return err
		}
		if got := w.OpenConnections(sys, w.Bob); len(got) > 0 {
			return fmt.Errorf("open are %v", got)
		}
		return nil
	})
	t.Logf("closed after %d MiB", sent>>1)
	cluster.WaitFor(t, 30*time.Second, "who reads to have everything", func() error {
		if got := heard.Load(); got != sent {
			return fmt.Errorf("%d of %d", got, sent)
		}
		return nil
	})
}

// snapshotStreams returns the configuration of each stream in the control account, and the
// newest message of each subject. It omits what the services write unasked: barriers,
// nonces, the audit and the usage of the day.
func (w *insiderWorld) snapshotStreams(t *testing.T) map[string]string {
	t.Helper()
	js, err := jetstream.New(w.Ops())
	if err != nil {
		t.Fatal(err)
	}
	unasked := []string{
		"." + stream.BarrierPrefix, "unibus.audit.", "unibus.access.", stream.Subject(stream.Nonces, ""),
		stream.Subject(stream.Usage, ""),
	}
	out := map[string]string{}
	for _, def := range stream.Definitions() {
		s, err := js.Stream(t.Context(), def.Name)
		if err != nil {
			t.Fatal(err)
		}
		info, err := s.Info(t.Context(), jetstream.WithSubjectFilter(">"))
		if err != nil {
			t.Fatal(err)
		}
		config, err := json.Marshal(info.Config)
		if err != nil {
			t.Fatal(err)
		}
		out[def.Name] = fmt.Sprintf("made %s: %s", info.Created, config)
		for subject := range info.State.Subjects {
			if slices.ContainsFunc(unasked, func(part string) bool { return strings.Contains(subject, part) }) {
				continue
			}
			m, err := s.GetLastMsgForSubject(t.Context(), subject)
			if err != nil {
				t.Fatal(err)
			}
			out[subject] = fmt.Sprintf("%d %s", m.Sequence, m.Data)
		}
	}
	return out
}

// stolenConn is a connection with the stolen key of a service. JetStream must refuse its
// requests, or they must have no effect.
type stolenConn struct {
	nc *nats.Conn
	js jetstream.JetStream
}

func (w *insiderWorld) connectWithStolenKey(t *testing.T, key, inbox string) stolenConn {
	t.Helper()
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: w.NATSURL(2), SeedFile: w.Seed(key), CAFile: w.CA(), Name: "thief", Inbox: inbox, Timeout: 5 * time.Second, Once: true,
		Options: []nats.Option{nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})}, // violations are expected: the test compares the records
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(deniedRequestTimeout))
	if err != nil {
		t.Fatal(err)
	}
	return stolenConn{nc, js}
}

// tryToModifyStreams tries to delete or change every stream and its messages. Each attempt must
// fail.
func (c stolenConn) tryToModifyStreams(t *testing.T) {
	t.Helper()
	ctx := t.Context()
	fails := func(what string, err error) {
		t.Helper()
		if err == nil {
			t.Errorf("%s: done", what)
		}
	}
	var wg sync.WaitGroup
	for _, def := range stream.Definitions() {
		wg.Go(func() {
			fails("delete "+def.Name, c.js.DeleteStream(ctx, def.Name))
			def.MaxMsgs, def.DenyDelete = 1, false
			_, err := c.js.UpdateStream(ctx, def)
			fails("update "+def.Name, err)
		})
		for api, body := range map[string]string{
			"STREAM.PURGE.": "", "STREAM.MSG.DELETE.": `{"seq":1}`, "STREAM.RESTORE.": "{}", "STREAM.SNAPSHOT.": "{}",
		} {
			wg.Go(func() {
				m, err := c.nc.Request("$JS.API."+api+def.Name, []byte(body), deniedRequestTimeout)
				if err == nil && !bytes.Contains(m.Data, []byte(`"error"`)) {
					t.Errorf("%s%s: %s", api, def.Name, m.Data)
				}
			})
		}
	}
	wg.Wait()
}

// deniedRequestTimeout is how long a thief waits for a response. The server does not answer
// requests that are not permitted.
const deniedRequestTimeout = 300 * time.Millisecond

// wantUnchanged fails the test if a stream or a record differs from before.
func (w *insiderWorld) wantUnchanged(t *testing.T, before map[string]string) {
	t.Helper()
	after := w.snapshotStreams(t)
	for key, value := range before {
		if after[key] != value {
			t.Errorf("%s was %s\nand is %s", key, value, after[key])
		}
	}
	for key := range after {
		if _, there := before[key]; !there {
			t.Errorf("%s is new: %s", key, after[key])
		}
	}
}

// The key of a membership service can write new records, which is its task. It cannot
// change their history, reach another account or write the audit of another service.
func (w *insiderWorld) testMembershipKeyCannotRewriteHistory(t *testing.T) {
	before := w.snapshotStreams(t)
	h := w.connectWithStolenKey(t, "membership-ctrl", "_INBOX_membership")
	h.tryToModifyStreams(t)
	var wg sync.WaitGroup
	for _, subject := range []string{
		"$SYS.REQ.SERVER.PING", "$SYS.REQ.SERVER.PING.VARZ", "$SYS.REQ.ACCOUNT.BUS.CONNZ", "$SYS.REQ.USER.AUTH", "room.ops." + w.Alice.Key().NKey() + ".x",
		"notice." + w.Alice.Key().NKey() + ".x", "unibus.audit.authcallout-n1", "unibus.audit.unibusctl-direct",
	} {
		wg.Go(func() {
			if m, err := h.nc.Request(subject, []byte("{}"), deniedRequestTimeout); err == nil {
				t.Errorf("%s answered %s", subject, m.Data)
			}
		})
	}
	wg.Wait()
	w.wantUnchanged(t, before)
}

// The key of an auth service can read records, but not write them.
func (w *insiderWorld) testAuthServiceKeyCannotWrite(t *testing.T) {
	before := w.snapshotStreams(t)
	h := w.connectWithStolenKey(t, "authcallout-ctrl", "_INBOX_authcallout")
	h.tryToModifyStreams(t)
	if m, err := h.nc.Request("$JS.API.STREAM.LEADER.STEPDOWN.KV_UNIBUS_users", nil, deniedRequestTimeout); err == nil { // only membership may
		t.Errorf("a step-down is answered: %s", m.Data)
	}
	subjects := []string{}
	for subject := range before {
		if strings.HasPrefix(subject, "$KV.") {
			subjects = append(subjects, subject)
		}
	}
	for _, bucket := range []string{"users", "users.room", "users.member", "handles", "invites", "nonces"} {
		subjects = append(subjects, "$KV.UNIBUS_"+bucket+".made-up")
	}
	subjects = append(subjects, "unibus.access.membership-n1")
	var wg sync.WaitGroup
	for _, subject := range subjects {
		wg.Go(func() {
			if _, err := h.js.Publish(t.Context(), subject, []byte(`{"v":1,"status":"active","role":"admin"}`)); err == nil {
				t.Errorf("wrote %s", subject)
			}
		})
	}
	wg.Wait()
	w.wantUnchanged(t, before)
	w.WaitForLogin(w.Alice, 1, 2, 3)
}

// If three requests add the same key at the same moment, exactly one of them succeeds.
func (w *insiderWorld) testConcurrentAddsSucceedOnce(t *testing.T) {
	for round := range 4 {
		p := team.NewPerson(t, "twice")
		answers := w.sendConcurrently(t, func(node int) team.Request {
			body := fmt.Appendf(nil, `{"sign_pub":%q,"handle":"twice-%d-%d","role":%q}`, p.Key().NKey(), round, node,
				[]string{"member", "admin", "member"}[node-1])
			return team.Request{Method: "POST", Path: "/v1/users", Body: body}
		}, w.Admin, w.Admin, w.Admin)
		winner := 0
		for i, r := range answers {
			switch {
			case r.Status == http.StatusCreated && winner == 0:
				winner = i + 1
			case r.Status != http.StatusConflict:
				t.Errorf("node %d: %s", i+1, r)
			}
		}
		if winner == 0 {
			t.Fatalf("nobody won: %v", answers)
		}
		var out struct{ User bus.UserDetail }
		w.AdminClient.Want(t, 200, "GET", "/v1/users/"+p.Key().Hex(), nil).Decode(t, &out)
		if u := out.User; string(u.Handle) != fmt.Sprintf("twice-%d-%d", round, winner) || (u.Role == bus.Admin) != (winner == 2) {
			t.Errorf("node %d won, and the record is %+v", winner, u)
		}
		// Adding the key again is refused, also with another role.
		again := w.AdminClient.Want(t, http.StatusConflict, "POST", "/v1/users",
			jsonObject{"sign_pub": p.Key().Hex(), "handle": "other", "role": "admin"})
		if !strings.Contains(again.String(), "already registered") {
			t.Error(again)
		}
		w.AdminClient.MustChange(t, "POST", "/v1/users/"+p.Key().Hex()+"/revoke", nil)
		w.AdminClient.Want(t, http.StatusConflict, "POST", "/v1/users",
			jsonObject{"sign_pub": p.Key().Hex(), "handle": "other", "role": "member"})
	}
}

// sendConcurrently sends one request for each caller at the same moment: the first caller asks
// node 1, the second node 2, and so on. The responses are in the order of the callers.
func (w *insiderWorld) sendConcurrently(t *testing.T, make func(node int) team.Request, callers ...*team.Person) []*team.Response {
	t.Helper()
	answers, errs := [3]*team.Response{}, [3]error{}
	var wg sync.WaitGroup
	for i, p := range callers {
		wg.Go(func() { answers[i], errs[i] = w.API(i+1, p).Send(t.Context(), make(i+1)) })
	}
	wg.Wait()
	if err := errors.Join(errs[:]...); err != nil {
		t.Fatal(err)
	}
	return answers[:len(callers)]
}

// A cluster can be bootstrapped only once. The API has no route for it.
func (w *insiderWorld) testSecondBootstrapIsRejected(t *testing.T) {
	before := w.admins(t)
	var wg sync.WaitGroup
	for i := range 3 {
		p := team.NewPerson(t, "usurper")
		wg.Go(func() {
			r := team.RetryCommand(func() cluster.Result {
				return w.CLI("--direct", "bootstrap", "--handle", fmt.Sprintf("usurper-%d", i), "--sign-pub", p.Key().NKey())
			})
			if r.Code != 1 || !strings.Contains(r.Stderr, "already bootstrapped") {
				t.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
			}
		})
	}
	wg.Wait()
	for _, path := range []string{"/v1/bootstrap", "/v1/users/bootstrap"} {
		if r := w.AdminClient.Do(t, "POST", path, jsonObject{"handle": "usurper"}); r.Status/100 != 4 {
			t.Errorf("%s: %s", path, r)
		}
	}
	if after := w.admins(t); len(after) != len(before) {
		t.Errorf("admins were %v and are %v", before, after)
	}
}

// admins returns the handles of all active admins.
func (w *insiderWorld) admins(t *testing.T) (handles []string) {
	t.Helper()
	for _, u := range w.In(t).CurrentView().State().Users() {
		if u.Role == bus.Admin && u.ActiveAt(time.Now()) {
			handles = append(handles, string(u.Handle))
		}
	}
	return handles
}

// wantLockedOut fails the test if a node admits one of these people, or if the API serves them.
func (w *insiderWorld) wantLockedOut(t *testing.T, people ...*team.Person) {
	t.Helper()
	for _, p := range people {
		for _, i := range w.Nodes() {
			if v, err := w.TryLogin(i, p); v != team.LoginDenied {
				t.Errorf("%s is %s on n%d: %v", p.Name, v, i, err)
			}
		}
		w.As(p).Want(t, http.StatusUnauthorized, "GET", "/v1/me", nil)
	}
}

// replace asks a node, as old, to replace the key of old with the key of next.
func (w *insiderWorld) replace(ctx context.Context, node int, old, next *team.Person) (*team.Response, error) {
	return w.API(node, old).Send(ctx, team.Request{
		Method: "POST", Path: "/v1/users/" + old.Key().NKey() + "/rotate", Body: []byte(`{"sign_pub":"` + next.Key().NKey() + `"}`),
	})
}

// A thief who has replaced a stolen key loses access when a revoke returns, whether it
// names the user or the stolen key. The user is notified of the replacement. A key
// that an admin has set stays valid. So does one that the user has set, if the admin
// revokes only the old key.
func (w *insiderWorld) testRevokeFollowsRotatedKey(t *testing.T) {
	for _, by := range []string{"handle", "key"} {
		stolen, thief := w.Add(t, "robbed-by-"+by), team.NewPerson(t, "thief")
		c := w.ConnectRaw(2, stolen)
		if err := c.Sub(protocol.NoticeSubscribe(stolen.Key()), "", "1"); err != nil {
			t.Fatal(err)
		}
		if r, err := w.replace(t.Context(), 1, stolen, thief); err != nil || r.Status != http.StatusOK {
			t.Fatalf("rotate: %v, %v", r, err)
		}
		m, err := c.Await(func(m wire.Message) bool {
			return m.Subject == protocol.NoticeSubject(stolen.Key(), protocol.NoticeRotated)
		})
		if err != nil || !strings.Contains(m.Payload, thief.Key().Hex()) {
			t.Errorf("the person heard %+v, %v", m, err)
		}
		name := stolen.Name
		if by == "key" {
			name = stolen.Key().Hex()
		}
		c2 := w.AdminClient.MustChange(t, "POST", "/v1/users/"+name+"/revoke", nil)
		if c2.Already || (by == "key" && (c2.Ended == nil || *c2.Ended != thief.Key())) {
			t.Errorf("revoke by %s: %+v", by, c2)
		}
		w.wantLockedOut(t, stolen, thief)
	}

	old, own, given := w.Add(t, "careful"), team.NewPerson(t, "own"), team.NewPerson(t, "given")
	if r, err := w.replace(t.Context(), 3, old, own); err != nil || r.Status != http.StatusOK {
		t.Fatalf("rotate: %v, %v", r, err)
	}
	w.AdminClient.MustChange(t, "POST", "/v1/users/"+old.Key().Hex()+"/revoke?only_this_key=true", nil)
	w.As(own).Want(t, http.StatusOK, "GET", "/v1/me", nil)
	w.AdminClient.Want(t, http.StatusBadRequest, "POST", "/v1/users/careful/revoke?only_this_key=true", nil)
	w.AdminClient.MustChange(t, "POST", "/v1/users/careful/rotate", jsonObject{"sign_pub": given.Key().NKey()})
	if c := w.AdminClient.MustChange(t, "POST", "/v1/users/"+old.Key().Hex()+"/revoke", nil); c.Kept == nil ||
		*c.Kept != given.Key() || !strings.Contains(c.What, given.Key().NKey()) {
		t.Errorf("revoke of a key that an admin replaced: %+v", c)
	}
	w.wantLockedOut(t, old, own)
	w.WaitForLogin(given, w.Nodes()...)

	last := given
	for i := range 4 {
		next := team.NewPerson(t, fmt.Sprintf("key %d", i+1))
		r, err := w.replace(t.Context(), 1, last, next)
		if want := map[bool]int{true: http.StatusOK, false: http.StatusConflict}[i < 3]; err != nil || r.Status != want {
			t.Errorf("key %d within a day: %v, %v", i+1, r, err)
		}
		if i < 3 {
			last = next
		}
	}
	w.AdminClient.MustChange(t, "POST", "/v1/users/careful/rotate", jsonObject{"sign_pub": team.NewPerson(t, "by an admin").Key().NKey()})
}

// A thief who keeps replacing the key through other nodes, while an admin revokes the
// user, has no access when the revoke returns.
func (w *insiderWorld) testRevokeBeatsRepeatedRotation(t *testing.T) {
	for round := range 3 {
		keys := []*team.Person{w.Add(t, fmt.Sprintf("chased-%d", round))}
		for i := range 3 {
			keys = append(keys, team.NewPerson(t, fmt.Sprintf("key %d", i+1)))
		}
		var running sync.WaitGroup
		began := make(chan struct{})
		running.Go(func() {
			for i, next := range keys[1:] {
				if i == round { // the revoke comes at another moment in each round
					close(began)
				}
				if r, err := w.replace(context.WithoutCancel(t.Context()), 2+i%2, keys[i], next); err != nil || r.Status != http.StatusOK {
					return // the revoke came first
				}
			}
		})
		<-began
		w.AdminClient.MustChange(t, "POST", "/v1/users/"+keys[0].Name+"/revoke", nil)
		w.wantLockedOut(t, keys...)
		running.Wait()
		w.wantLockedOut(t, keys...)
	}
}

// A revoke holds, even if another change of the same user is made at the same moment.
func (w *insiderWorld) testRevokeSurvivesConcurrentChange(t *testing.T) {
	for i := range 25 {
		p := w.Add(t, fmt.Sprintf("beside-%d", i))
		user := "/v1/users/" + p.Key().Hex()
		var asking sync.WaitGroup
		for node, q := range []team.Request{
			{Method: "POST", Path: user + "/revoke"},
			{Method: "PATCH", Path: user, Body: []byte(`{"role":"admin"}`)},
		} {
			asking.Go(func() {
				if _, err := w.API(node+1, w.Admin).Send(t.Context(), q); err != nil {
					t.Error(err)
				}
			})
		}
		asking.Wait()
		var out struct{ User bus.UserDetail }
		w.AdminClient.Want(t, 200, "GET", user, nil).Decode(t, &out)
		if out.User.Status != bus.Revoked {
			t.Fatalf("round %d: revoked, and %s", i, out.User.Status)
		}
	}
}

// No request that sets a handle can give somebody the name of a program.
func (w *insiderWorld) testProgramHandlesAreReserved(t *testing.T) {
	p, taker := team.NewPerson(t, "p"), w.Add(t, "taker")
	for _, name := range []string{"direct", "hook-deploy", "authcallout-n1"} {
		w.AdminClient.Want(t, http.StatusBadRequest, "POST", "/v1/users",
			jsonObject{"sign_pub": p.Key().NKey(), "handle": name, "role": "member"})
		w.AdminClient.Want(t, http.StatusBadRequest, "PATCH", "/v1/users/taker", jsonObject{"handle": name})
		w.AdminClient.Want(t, http.StatusBadRequest, "POST", "/v1/invites", jsonObject{"role": "member", "handle": name})
		var made struct{ Invite bus.InviteCreated }
		w.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/invites", jsonObject{"role": "member"}).Decode(t, &made)
		w.sentSecrets = append(w.sentSecrets, []byte(made.Invite.Token[len("ubi_0123456789abcdef_"):]))
		w.As(p).Want(t, http.StatusBadRequest, "POST", "/v1/enroll", jsonObject{"token": made.Invite.Token, "handle": name})
	}
	if r := w.CLI("--direct", "user", "set", taker.Key().NKey(), "--handle", "direct"); r.Code != 1 ||
		!strings.Contains(r.Stderr, "name of a program") {
		t.Errorf("with the ops seed: %d %s%s", r.Code, r.Stdout, r.Stderr)
	}
}

// addAndRemoveRepeatedly repeatedly adds a user to a room and removes them again. It returns how
// many of the additions were accepted.
func (w *insiderWorld) addAndRemoveRepeatedly(t *testing.T, by, whom *team.Person, room string, times int) (added int) {
	t.Helper()
	mallory := w.As(by)
	for range times {
		switch r := mallory.Do(t, "PUT", "/v1/rooms/"+room+"/members/"+whom.Key().NKey(), jsonObject{"role": "reader"}); r.Status {
		case http.StatusOK:
			added++
		case http.StatusConflict:
		default:
			t.Fatalf("add: %s", r)
		}
		mallory.MustChange(t, "DELETE", "/v1/rooms/"+room+"/members/"+whom.Key().NKey(), nil) // removals are not limited
	}
	return added
}

// Another user who repeatedly adds a user to a room cannot disconnect that user. The user gets nothing of the
// room before they accept the invitation. An admin can add users without asking them.
func (w *insiderWorld) testInvitationsCannotDisconnect(t *testing.T) {
	mallory, victim, speaker := w.Add(t, "trapper"), w.Add(t, "guest"), w.ConnectRaw(1, w.Alice)
	w.As(mallory).Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "trap"})
	for _, p := range []*team.Person{victim, w.Admin} {
		w.AdminClient.MustChange(t, "PUT", "/v1/rooms/ops/members/"+p.Key().NKey(), jsonObject{"role": "reader"})
		c := w.ConnectRaw(2, p)
		for i, subject := range []string{protocol.NoticeSubscribe(p.Key()), protocol.RoomSubscribe("ops")} {
			if err := c.Sub(subject, "", fmt.Sprint(i)); err != nil {
				t.Fatal(err)
			}
		}
		heard := func(text string, times int) {
			t.Helper()
			cluster.WaitFor(t, 5*time.Second, p.Name+" to hear what is said in another room", func() error {
				got := 0
				for _, m := range c.Messages {
					if m.Payload == text {
						got++
					}
				}
				if got < times {
					return errors.Join(fmt.Errorf("%d of %d messages", got, times), c.Flush())
				}
				return nil
			})
		}
		say := func(text string) {
			t.Helper()
			if err := speaker.Pub(protocol.RoomSubject("ops", w.Alice.Key(), "work"), "", text); err != nil {
				t.Fatal(err)
			}
		}
		cluster.WaitReady(t, 5*time.Second, "interest to reach the other node", func() error {
			say("hello")
			if err := c.Flush(); err != nil || len(c.Messages) == 0 {
				return fmt.Errorf("nothing heard: %w", err)
			}
			return nil
		})
		const times = 12
		added := 0
		for range times {
			added += w.addAndRemoveRepeatedly(t, mallory, p, "trap", 1)
			say("on we go")
		}
		if added != 3 {
			t.Errorf("%s was added %d times", p.Name, added)
		}
		if _, err := c.Await(func(m wire.Message) bool { return m.Subject == protocol.NoticeSubject(p.Key(), protocol.NoticeInvited) }); err != nil {
			t.Errorf("%s hears of no invitation, or nothing any more: %v", p.Name, err)
		}
		if err := c.Flush(); err != nil {
			t.Errorf("the connection of %s was closed: %v", p.Name, err)
		}
		heard("on we go", times)
	}
	w.WantClusterWorks(t, "beside a member who adds and removes people")

	host := w.Add(t, "host")
	w.As(host).Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "party"})
	if c := w.As(host).MustChange(t, "PUT", "/v1/rooms/party/members/guest", jsonObject{"role": "writer"}); !c.Invited {
		t.Errorf("invited by another member: %+v", c)
	}
	me := func() (out bus.UserDetail) {
		var answer struct{ User bus.UserDetail }
		w.As(victim).Want(t, 200, "GET", "/v1/me", nil).Decode(t, &answer)
		return answer.User
	}
	if u := me(); len(u.Rooms) != 1 || len(u.Invitations) != 1 || u.Invitations[0].Room != "party" || u.Invitations[0].Handle != "host" {
		t.Errorf("before: %+v", u)
	}
	w.As(victim).Want(t, http.StatusNotFound, "GET", "/v1/rooms/party", nil)
	w.As(victim).Want(t, http.StatusNotFound, "POST", "/v1/rooms/trap/accept", nil) // the invitation was withdrawn
	w.As(victim).MustChange(t, "POST", "/v1/rooms/party/accept", nil)
	if u := me(); len(u.Rooms) != 2 || len(u.Invitations) != 0 {
		t.Errorf("after: %+v", u)
	}
	w.As(host).MustChange(t, "DELETE", "/v1/rooms/party/members/guest", nil)
	if c := w.As(host).MustChange(t, "PUT", "/v1/rooms/party/members/guest", jsonObject{"role": "writer"}); !c.Invited {
		t.Errorf("who was removed is not asked again: %+v", c)
	}
	w.As(victim).MustChange(t, "DELETE", "/v1/rooms/party/members/guest", nil)
	if u := me(); len(u.Rooms) != 1 || len(u.Invitations) != 0 {
		t.Errorf("declined: %+v", u)
	}
	if c := w.AdminClient.MustChange(t, "PUT", "/v1/rooms/party/members/guest", jsonObject{"role": "writer"}); c.Invited ||
		len(me().Rooms) != 2 {
		t.Errorf("an admin: %+v", c)
	}
}

// Invitations of a stranger do not count toward the rooms that a user may be in.
func (w *insiderWorld) testInvitationsUseNoRoomQuota(t *testing.T) {
	mallory, added := w.Add(t, "hostess"), 0
	rooms := func() int {
		var out struct{ User bus.UserDetail }
		w.AdminClient.Want(t, http.StatusOK, "GET", "/v1/me", nil).Decode(t, &out)
		return len(out.User.Rooms)
	}
	before := rooms()
	for i := range 20 {
		room := fmt.Sprintf("crowded-%d", i)
		w.As(mallory).Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": room})
		if w.As(mallory).Do(t, "PUT", "/v1/rooms/"+room+"/members/"+w.Admin.Key().NKey(),
			jsonObject{"role": "reader"}).Status == http.StatusOK {
			added++
		}
	}
	if after := rooms(); added != 3 || after != before {
		t.Errorf("the admin was added %d times, was in %d rooms and is in %d", added, before, after)
	}
	w.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "one-more"})
}

// A user who has accepted the rooms of another user in advance is added at once. The
// other user can do so three times within ten minutes, because each time may force a
// reconnect.
func (w *insiderWorld) testAutoAcceptIsRateLimited(t *testing.T) {
	friend, robot := w.Add(t, "friend"), w.Add(t, "robot")
	w.As(robot).MustChange(t, "PUT", "/v1/me/consent", jsonObject{"users": []string{"friend"}, "rooms": []string{}})
	for _, room := range []string{"first", "second"} {
		w.As(friend).Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": room})
	}
	if c := w.As(friend).MustChange(t, "PUT", "/v1/rooms/first/members/robot", jsonObject{"role": "writer"}); c.Invited {
		t.Errorf("asked all the same: %+v", c)
	}
	if added := w.addAndRemoveRepeatedly(t, friend, robot, "second", 6); added != 2 {
		t.Errorf("added %d times more", added)
	}
	c := w.ConnectRaw(3, robot)
	if added := w.addAndRemoveRepeatedly(t, friend, robot, "second", 6); added != 0 {
		t.Errorf("added %d times, far too often", added)
	}
	cluster.Hold(t, 3*time.Second, "the connection, while the removal is repeated", func() error {
		w.As(friend).MustChange(t, "DELETE", "/v1/rooms/second/members/robot", nil)
		return c.Flush()
	})
	// The same limit holds for raising their role in a room that they have accepted.
	w.As(friend).MustChange(t, "PUT", "/v1/rooms/first/members/robot", jsonObject{"role": "reader"})
	w.As(friend).Want(t, http.StatusConflict, "PUT", "/v1/rooms/first/members/robot", jsonObject{"role": "writer"})
	w.AdminClient.MustChange(t, "PUT", "/v1/rooms/first/members/robot", jsonObject{"role": "writer"})
}

// The last active admin cannot be revoked, suspended, demoted or given an expiry.
func (w *insiderWorld) testLastAdminCannotBeRemoved(t *testing.T) {
	for _, q := range []struct {
		method, path string
		body         any
	}{
		{"POST", "/v1/users/admin/revoke", nil},
		{"POST", "/v1/users/admin/suspend", nil},
		{"PATCH", "/v1/users/admin", jsonObject{"role": "member"}},
		{"PATCH", "/v1/users/admin", jsonObject{"expires_at": time.Now().Add(time.Hour).UTC()}},
	} {
		if r := w.AdminClient.Want(t, http.StatusConflict, q.method, q.path, q.body); !strings.Contains(r.String(), "last active admin") {
			t.Errorf("%s %s: %s", q.method, q.path, r)
		}
	}
	w.AdminClient.Want(t, 200, "GET", "/v1/users", nil)
}

// If two admins revoke each other at the same moment through two nodes, one of them
// stays.
func (w *insiderWorld) testMutualRevokeLeavesOneAdmin(t *testing.T) {
	for round := range 4 {
		other := team.NewPerson(t, fmt.Sprintf("second-%d", round))
		w.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/users",
			jsonObject{"sign_pub": other.Key().NKey(), "handle": other.Name, "role": "admin"})
		victim := []string{other.Key().Hex(), w.Admin.Key().Hex()}
		answers := w.sendConcurrently(t, func(node int) team.Request {
			return team.Request{Method: "POST", Path: "/v1/users/" + victim[node-1] + "/revoke"}
		}, w.Admin, other)
		won := 0
		for _, r := range answers {
			switch r.Status {
			case http.StatusOK:
				won++
			case http.StatusConflict, http.StatusUnauthorized, http.StatusForbidden: // the other revoke came first
			default:
				t.Error(r)
			}
		}
		if won != 1 {
			t.Fatalf("%d revokes succeeded: %v", won, answers)
		}
		if answers[1].Status == http.StatusOK {
			w.Admin = other
			w.AdminClient = w.As(other)
		}
		cluster.WaitFor(t, 10*time.Second, "one admin", func() error {
			if left := w.admins(t); len(left) != 1 {
				return fmt.Errorf("admins %v", left)
			}
			return nil
		})
	}
}

// After typical use, secrets are only in the files that are meant for them. They are
// not in the arguments or the environment of a service, in a log, or in a stored
// record.
func (w *insiderWorld) secrets(t *testing.T) {
	w.WriteAdminSeed(w.Admin)
	w.useEverySecretKind(t)
	secrets := w.allSecrets(t)
	find := func(where string, text []byte) {
		for name, s := range secrets {
			if found := bytes.Contains(text, s); found {
				t.Errorf("%s holds %s", where, name)
			}
		}
	}
	for _, i := range w.Nodes() {
		for _, s := range cluster.Services() {
			for _, file := range []string{"cmdline", "environ"} {
				text, err := os.ReadFile(filepath.Join("/proc", fmt.Sprint(w.PID(i, s)), file))
				if err != nil || len(text) == 0 {
					t.Fatalf("%s of %s on n%d: %v", file, s, i, err)
				}
				find(fmt.Sprintf("%s of %s on n%d", file, s, i), text)
			}
		}
	}
	kept, logs := 0, 0
	err := filepath.WalkDir(w.Dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return nil // a running server has deleted it meanwhile
		}
		rel, _ := filepath.Rel(w.Dir, path)
		if strings.Contains(rel, "/log/") || strings.Contains(rel, "/state/") {
			logs++
			find(rel, text)
			return nil
		}
		info, err := d.Info()
		if os.IsNotExist(err) {
			return nil // a service has renamed its draft meanwhile
		}
		if err != nil {
			return err
		}
		for name, s := range secrets {
			if bytes.Contains(text, s) {
				kept++
				if info.Mode().Perm()&0o077 != 0 {
					t.Errorf("%s, which holds %s, has mode %s", rel, name, info.Mode())
				}
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if kept < 10 || logs < 10 {
		t.Errorf("%d files with secrets, %d logs and records: this looked in the wrong place", kept, logs)
	}
}

// useEverySecretKind uses secrets of every kind, rightly and wrongly: invites, seeds and
// signatures.
func (w *insiderWorld) useEverySecretKind(t *testing.T) {
	run := func(code int, args ...string) cluster.Result {
		t.Helper()
		r := w.CLI(args...)
		if r.Code != code {
			t.Errorf("unibusctl %s: exit %d, want %d: %s%s", strings.Join(args, " "), r.Code, code, r.Stdout, r.Stderr)
		}
		return r
	}
	for i := range 3 {
		r := run(0, "invite", "create", "--role", "member", "--json")
		var made struct{ Invite bus.InviteCreated }
		if err := json.Unmarshal([]byte(r.Stdout), &made); err != nil {
			t.Fatalf("%v: %s", err, r.Stdout)
		}
		w.sentSecrets = append(w.sentSecrets, []byte(made.Invite.Token[len("ubi_0123456789abcdef_"):]))
		p := team.NewPerson(t, fmt.Sprintf("joiner-%d", i))
		switch i {
		case 0:
			w.As(p).Want(t, http.StatusCreated, "POST", "/v1/enroll", jsonObject{"token": made.Invite.Token, "handle": p.Name})
			w.As(team.NewPerson(t, "late")).Want(t, http.StatusUnauthorized, "POST", "/v1/enroll",
				jsonObject{"token": made.Invite.Token, "handle": "late"})
		case 1: // the token in wrong places
			w.AdminClient.Do(t, "DELETE", "/v1/invites/"+made.Invite.Token, nil)
			w.AdminClient.Do(t, "GET", "/v1/users?after="+made.Invite.Token, nil)
			w.AdminClient.Do(t, "GET", "/v1/audit?action="+made.Invite.Token, nil)
			w.AdminClient.Do(t, "POST", "/v1/rooms", jsonObject{"room": made.Invite.Token})
			w.AdminClient.Do(t, "GET", "/v1/rooms/"+made.Invite.Token, nil)
		case 2:
			run(0, "invite", "withdraw", made.Invite.ID, "--yes")
		}
		seed, err := p.Pair.Seed()
		if err != nil {
			t.Fatal(err)
		}
		w.sentSecrets = append(w.sentSecrets, seed)
		w.AdminClient.Do(t, "POST", "/v1/users", jsonObject{"sign_pub": string(seed), "handle": "pasted", "role": "member"})
		w.AdminClient.Do(t, "GET", "/v1/users/"+string(seed), nil)
		run(1, "user", "add", "--handle", "pasted", "--sign-pub", string(seed))
	}
	run(0, "room", "create", "secret-room")
	run(0, "room", "add", "secret-room", "alice", "--role", "writer")
	run(0, "--direct", "user", "list")
	run(0, "acl", "explain", "alice")
	run(0, "audit", "list", "--limit", "500")
	run(0, "api", "GET", "/v1/me")
	for i := range 3 { // three signatures; the last one is refused
		q := team.Request{Method: "GET", Path: "/v1/me", Edit: func(r *http.Request) {
			_, encoded, _ := strings.Cut(r.Header.Get("Signature"), "ub1=:")
			w.sentSecrets = append(w.sentSecrets, []byte(strings.TrimSuffix(encoded, ":")))
			if i == 2 {
				r.Host = "elsewhere.example"
			}
		}}
		if _, err := w.API(i%3+1, w.Admin).Send(context.WithoutCancel(t.Context()), q); err != nil {
			t.Fatal(err)
		}
	}
	w.WaitForLogin(w.Alice, 1, 2, 3)
	if v, _ := w.TryLogin(1, team.NewPerson(t, "stranger")); v != team.LoginDenied {
		t.Errorf("a stranger is %s", v)
	}
}

// allSecrets returns the texts that must be nowhere else, by name: the contents of the
// secret files, the seeds of all people, and the secrets that were sent.
func (w *insiderWorld) allSecrets(t *testing.T) map[string][]byte {
	t.Helper()
	out := map[string][]byte{}
	files, err := filepath.Glob(filepath.Join(w.Secrets(), "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		if text = bytes.TrimSpace(text); len(text) > 20 && filepath.Ext(f) != ".pub" {
			out[filepath.Base(f)] = text
		}
	}
	if len(out) < 8 {
		t.Fatalf("%d secrets in %s", len(out), w.Secrets())
	}
	for _, p := range []*team.Person{w.Admin, w.Alice, w.Bob} {
		seed, err := p.Pair.Seed()
		if err != nil {
			t.Fatal(err)
		}
		out["the seed of "+p.Name] = seed
	}
	for i, s := range w.sentSecrets {
		out[fmt.Sprintf("what was sent, %d", i)] = s
		out[fmt.Sprintf("what was sent, %d, in base64", i)] = []byte(base64.StdEncoding.EncodeToString(s))
	}
	return out
}

// A member who repeats requests that change nothing adds only a few entries to the
// audit. If the audit log is full all the same, `unibusctl audit verify` reports that
// earlier entries are missing, and the changes of access are still there.
func (w *insiderWorld) testFullAuditLogKeepsAccessChanges(t *testing.T) {
	a, started := &auditWorld{world: &world{w.World.World}}, time.Now()
	victim, mallory := w.Add(t, "victim"), w.Add(t, "mallory")
	root, member := w.API(1, w.Admin), w.API(1, mallory)
	root.Want(t, http.StatusOK, "POST", "/v1/users/victim/suspend", nil)
	member.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "noise"})
	const asked = 150
	for range asked {
		member.Want(t, http.StatusOK, "PUT", "/v1/rooms/noise/members/mallory", jsonObject{"role": "owner"})
	}
	suspended := bus.AuditQuery{Action: "user.suspend", User: victim.Key().NKey(), Kind: bus.AuditOutcome, Since: started}
	changes := suspended
	changes.Access = true
	cluster.WaitFor(t, 10*time.Second, "the change to be on record twice", func() error {
		if n, m := len(a.queryAll(t, suspended)), len(a.queryAll(t, changes)); n != 1 || m != 1 {
			return fmt.Errorf("%d and %d entries", n, m)
		}
		return nil
	})
	if n := len(a.queryAll(t, bus.AuditQuery{Actor: mallory.Key().NKey(), Action: "room.member.set", Since: started})); n == 0 || n > 50 {
		t.Errorf("%d requests that change nothing have %d entries", asked, n)
	}
	if all := a.queryAll(t, bus.AuditQuery{Actor: mallory.Key().NKey(), Access: true, Since: started}); len(all) != 1 ||
		all[0].Action != "room.create" {
		t.Errorf("changes of access by the member: %+v", all)
	}
	was := team.SetStreamMaxBytes(t, a.Ops(), stream.Audit, 8<<10)
	defer team.SetStreamMaxBytes(t, a.Ops(), stream.Audit, was)
	if n := len(a.queryAll(t, suspended)); n != 0 {
		t.Fatal("nothing was pushed out, and nothing is shown")
	}
	if n := len(a.queryAll(t, changes)); n != 1 {
		t.Errorf("%d entries say who was suspended", n)
	}
	w.WantClusterWorks(t, "with a full audit")
	w.WriteAdminSeed(w.Admin)
	said := a.CLI("audit", "verify")
	if said.Code != 1 || !strings.Contains(said.Stdout, "has dropped some earlier") ||
		!strings.Contains(said.Stdout, "oldest in UNIBUS_ACCESS") {
		t.Errorf("audit verify: exit %d: %s%s", said.Code, said.Stdout, said.Stderr)
	}
}
