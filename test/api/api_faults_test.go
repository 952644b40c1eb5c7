package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/openapi"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// This file has subtests of TestInterrupted.

// Two of three nodes are killed. From then on every route answers signed requests with
// 503 within two seconds. Unsigned requests get 401 until the lease has ended, and then
// 503 too. None of these requests changes anything, even when the nodes are back.
func (w *world) testNoQuorumFailsClosed(t *testing.T) {
	const inFlight = 32
	doc := openapi.Read(t, w.World)
	root := w.API(1, w.Admin)
	late := team.NewPerson(t, "late")

	asked := func(c *team.Client, signed bool) {
		t.Helper()
		var all sync.WaitGroup
		busy := make(chan struct{}, inFlight)
		for template, item := range doc.Raw["paths"].(map[string]any) {
			if !strings.HasPrefix(template, "/v1/") {
				continue
			}
			for method, op := range item.(map[string]any) {
				path := strings.NewReplacer("{user}", "admin", "{room}", "ops", "{id}", "0123456789abcdef", "{name}",
					"notes.txt").Replace(template)
				q := team.Request{
					Method: strings.ToUpper(method), Path: path, Body: exampleBody(t, op, late),
					Stream: method == "put" && strings.Contains(template, "/blobs/"),
				}
				all.Go(func() {
					busy <- struct{}{}
					defer func() { <-busy }()
					var started time.Time // of the request itself: on a busy machine many handshakes take longer than the answers
					connected := httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { started = time.Now() }}
					r, err := c.Send(httptrace.WithClientTrace(t.Context(), &connected), q)
					took := time.Since(started)
					switch {
					case err != nil:
						t.Errorf("%s %s: %v", q.Method, path, err)
					case !signed && r.Status == http.StatusUnauthorized: // the lease has not ended yet
					case r.Status != http.StatusServiceUnavailable || r.Code() != bus.Unavailable || r.Header.Get("Retry-After") == "" ||
						r.Header.Get("Content-Type") != "application/problem+json":
						t.Errorf("%s %s without a quorum: %s %v", q.Method, path, r, r.Header)
					case took > tier.Limit(2*time.Second, cluster.Patience):
						t.Errorf("%s %s: 503 after %s", q.Method, path, took)
					}
				})
			}
		}
		all.Wait()
	}
	before := w.records(t, 1)
	// Otherwise the handshakes of later requests take the processor from the first answers.
	openConnections(t, root, inFlight)
	w.Kill(2)
	w.Kill(3)
	asked(root, true)
	cluster.WaitWithin(t, tier.Limit(11*time.Second, cluster.Patience), "the lease to be over", func() error {
		r, err := w.API(1, nil).Send(t.Context(), team.Request{Method: "GET", Path: "/v1/nothing"})
		if err != nil || r.Status != http.StatusServiceUnavailable {
			return fmt.Errorf("%v %w", r, err)
		}
		return nil
	})
	asked(root, true)
	asked(w.API(1, nil), false)

	w.StartNode(2)
	w.StartNode(3)
	w.WaitHealthy(time.Minute)
	if after := w.records(t, 1); after != before {
		t.Errorf("records after\n%s\nbefore\n%s", after, before)
	}
}

// openConnections leaves n idle connections in the pool of c. No request is sent before all have a connection,
// so none can reuse that of another.
func openConnections(t *testing.T, c *team.Client, n int) {
	t.Helper()
	var connecting, requests sync.WaitGroup
	connecting.Add(n)
	for range n {
		requests.Go(func() {
			connected := sync.OnceFunc(connecting.Done)
			defer connected()
			trace := httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) {
				connected()
				connecting.Wait()
			}}
			health := team.Request{Method: "GET", Path: "/healthz"}
			if _, err := c.Send(httptrace.WithClientTrace(t.Context(), &trace), health); err != nil {
				t.Errorf("open a connection: %v", err)
			}
		})
	}
	requests.Wait()
}

// exampleBody returns the example of a request body in the document. It has the key of
// p instead of the key in the example.
func exampleBody(t *testing.T, op any, p *team.Person) []byte {
	t.Helper()
	request, ok := op.(map[string]any)["requestBody"].(map[string]any)
	if !ok {
		return nil
	}
	body, ok := request["content"].(map[string]any)["application/json"].(map[string]any)
	if !ok {
		return []byte("a file")
	}
	raw, err := json.Marshal(body["example"])
	if err != nil {
		t.Fatal(err)
	}
	var signPub struct {
		SignPub string `json:"sign_pub"`
	}
	if json.Unmarshal(raw, &signPub) == nil && signPub.SignPub != "" {
		raw = bytes.ReplaceAll(raw, []byte(signPub.SignPub), []byte(p.Key().Hex()))
	}
	return raw
}

// records returns the users, rooms and invites that an admin sees on a node.
func (w *world) records(t *testing.T, node int) string {
	t.Helper()
	c := w.API(node, w.Admin)
	out := c.Want(t, 200, "GET", "/v1/users", nil).String() + c.Want(t, 200, "GET", "/v1/rooms?all=true", nil).String() +
		c.Want(t, 200, "GET", "/v1/invites", nil).String()
	if r := c.Do(t, "GET", "/v1/rooms/ops", nil); r.Status == http.StatusOK {
		out += r.String()
	}
	return out
}

// Requests of an admin are paused between authorization and write, and meanwhile that
// admin is revoked on another node. After the revoke has returned, none of the requests
// changes anything.
func (w *world) testRevokeStopsDelayedRequests(t *testing.T) {
	const pause = 8 * time.Second
	second := team.NewPerson(t, "second")
	w.API(2, w.Admin).Want(t, http.StatusCreated, "POST", "/v1/users",
		jsonObject{"sign_pub": second.Key().NKey(), "handle": "second", "role": "admin"})
	w.API(2, w.Admin).Want(t, http.StatusCreated, "POST", "/v1/users",
		jsonObject{"sign_pub": team.NewPerson(t, "victim").Key().NKey(), "handle": "victim", "role": "member"})
	w.delayChanges(pause)
	defer w.delayChanges(0)

	started := time.Now()
	slow := w.API(1, second)
	var paused sync.WaitGroup
	for _, q := range []team.Request{
		{Method: "POST", Path: "/v1/users", Body: []byte(fmt.Sprintf(`{"sign_pub":%q,"handle":"mallory","role":"admin"}`, team.NewPerson(t, "mallory").Key().Hex()))},
		{Method: "POST", Path: "/v1/users/victim/revoke"},
		{Method: "PATCH", Path: "/v1/users/victim", Body: []byte(`{"role":"admin"}`)},
		{Method: "POST", Path: "/v1/rooms", Body: []byte(`{"room":"back-door"}`)},
		{Method: "PUT", Path: "/v1/rooms/ops/members/second", Body: []byte(`{"role":"owner"}`)},
		{Method: "POST", Path: "/v1/invites", Body: []byte(`{"role":"admin"}`)},
	} {
		paused.Go(func() {
			r, err := slow.Send(t.Context(), q)
			if err != nil || r.Status != http.StatusUnauthorized {
				t.Errorf("%s %s by a revoked admin: %v %v", q.Method, q.Path, r, err)
			}
		})
	}
	// An attempt is recorded after the authorization, so all six requests have passed
	// it.
	cluster.WaitWithin(t, pause, "six attempts", func() error {
		var p struct{ Records []bus.AuditRecord }
		w.API(2, w.Admin).Want(t, 200, "GET", "/v1/audit?kind=attempt&actor=second", nil).Decode(t, &p)
		if len(p.Records) != 6 {
			return fmt.Errorf("%d attempts", len(p.Records))
		}
		return nil
	})
	if c := w.API(2, w.Admin).Want(t, 200, "POST", "/v1/users/second/revoke", nil).Change(t); !c.Verified {
		t.Fatalf("revoke: %+v", c)
	}
	if took := time.Since(started); took > pause {
		t.Fatalf("the revoke came after %s, when nothing was paused any more", took)
	}
	before := w.records(t, 2)
	paused.Wait()
	if after := w.records(t, 2); after != before {
		t.Errorf("after the revoke\n%s\nbecame\n%s", before, after)
	}
}

// A node that is stopped during a change completes and records it. Then the test deletes
// the audit: changes are refused, except those that take access away.
func (w *world) checkShutdownDuringChange(t *testing.T) {
	root := w.API(2, w.Admin)
	add := func(handle string) (team.Request, *team.Person) {
		p := team.NewPerson(t, handle)
		return team.Request{
			Method: "POST", Path: "/v1/users",
			Body: []byte(fmt.Sprintf(`{"sign_pub":%q,"handle":%q,"role":"member"}`, p.Key().Hex(), handle)),
		}, p
	}

	w.delayChanges(2 * time.Second)
	q, alice := add("alice")
	answers := make(chan *team.Response, 1)
	go func() {
		r, err := w.API(1, w.Admin).Send(t.Context(), q)
		if err != nil {
			t.Errorf("the node that stopped: %v", err)
		}
		answers <- r
	}()
	var trail struct{ Records []bus.AuditRecord }
	find := func(kind bus.AuditKind) error {
		trail.Records = nil
		root.Want(t, 200, "GET", "/v1/audit?action=user.add&user="+alice.Key().NKey()+"&kind="+string(kind), nil).Decode(t, &trail)
		if len(trail.Records) != 1 {
			return fmt.Errorf("%d records of kind %s", len(trail.Records), kind)
		}
		return nil
	}
	cluster.WaitFor(t, 5*time.Second, "the attempt", func() error { return find(bus.AuditAttempt) })
	w.Term(1, cluster.Membership)
	if r := <-answers; r == nil || r.Status != http.StatusCreated {
		t.Errorf("a change on a node that stopped: %v", r)
	}
	// The process has flushed its audit before it ended, so the outcome is already
	// there.
	if err := find(bus.AuditOutcome); err != nil {
		t.Errorf("after the stop: %v", err)
	} else if r := trail.Records[0]; r.Result != "ok" || r.Instance != "membership-n1" || r.Revision == 0 {
		t.Errorf("outcome %+v", r)
	}

	if err := w.DeleteStream(stream.Audit); err != nil {
		t.Fatal(err)
	}
	before := w.records(t, 3)
	for _, q := range []team.Request{
		func() team.Request { q, _ := add("bob"); return q }(),
		{Method: "POST", Path: "/v1/rooms", Body: []byte(`{"room":"late"}`)},
		{Method: "PATCH", Path: "/v1/users/alice", Body: []byte(`{"role":"admin"}`)},
		{Method: "POST", Path: "/v1/invites", Body: []byte(`{"role":"admin"}`)},
	} {
		r, err := root.Send(t.Context(), q)
		if err != nil || r.Status != http.StatusServiceUnavailable || r.Header.Get(protocol.EffectHeader) != protocol.EffectNone {
			t.Errorf("%s %s without an audit: %v %v", q.Method, q.Path, r, err)
		}
	}
	if after := w.records(t, 3); after != before {
		t.Errorf("without an audit\n%s\nbecame\n%s", before, after)
	}
	for _, path := range []string{"/v1/users/alice/suspend", "/v1/users/alice/revoke"} {
		if c := root.Want(t, 200, "POST", path, nil).Change(t); !c.Verified {
			t.Errorf("%s without an audit: %+v", path, c)
		}
	}
}
