package accounts

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/wire"
)

// These are parts of TestWhyProgramsFail.

func (w loginWorld) auditRecords(filters ...string) []bus.AuditRecord {
	w.t.Helper()
	var out struct{ Records []bus.AuditRecord }
	decode(w.t, w.admin(append([]string{"audit", "list", "--json"}, filters...)...), &out)
	return out.Records
}

// waitForRemovals waits until the audit log has at least n requests of a user, and returns all.
func (w loginWorld) waitForRemovals(user string, n int) (records []bus.AuditRecord) {
	w.t.Helper()
	cluster.WaitFor(w.t, 2*time.Minute, fmt.Sprintf("%d requests of %s in the audit log", n, user), func() error {
		var page struct{ Records []bus.AuditRecord }
		w.API(1, w.Admin).DoWithRetry(w.t, "GET", "/v1/audit?limit=500&action=stream.*&app_account=shop&actor="+user, nil).Decode(w.t, &page)
		if records = page.Records; len(records) < n {
			cluster.Wait(w.t.Context(), time.Second) // each look reads the whole log
			return fmt.Errorf("%d entries", len(records))
		}
		return nil
	})
	return records
}

// callJetStream makes a JetStream call that must succeed.
func (w loginWorld) callJetStream(nc *nats.Conn, call, body string) {
	w.t.Helper()
	m, err := nc.Request("$JS.API."+call, []byte(body), patience)
	if err != nil || strings.Contains(string(m.Data), `"error"`) {
		w.t.Fatalf("%s: %v, %+v", call, err, m)
	}
}

func (w loginWorld) testRemovalsAreAudited() {
	secret, id := w.machine("cleaner")
	nc, err := w.Dial(1, nats.Token(secret), nats.Name("nightly"))
	noError(w.t, err)
	defer nc.Close()
	w.callJetStream(nc, "STREAM.CREATE.KV_carts", `{"name":"KV_carts","subjects":["$KV.carts.>"],"num_replicas":3}`)
	w.callJetStream(nc, "STREAM.CREATE.VICTIM", `{"name":"VICTIM"}`)
	w.callJetStream(nc, "STREAM.PURGE.KV_carts", `{"filter":"$KV.carts.secret-key"}`)
	w.callJetStream(nc, "STREAM.DELETE.KV_carts", "")
	w.wantOutput(w.wantAttention("cleaner asked to delete stream shop/KV_carts"), "cleaner", "stream.delete", "stream KV_carts")

	// The program names another caller in the header that the server writes.
	forged := fmt.Sprintf("Nats-Request-Info: {\"acc\":\"APP_shop\",\"user\":%q,\"server\":\"n1\"}", w.Admin.Key().NKey())
	raw := w.login(3, tokenOf(secret))
	noError(w.t, raw.Sub("reply", "", "1"))
	noError(w.t, raw.HPub("$JS.API.STREAM.DELETE.VICTIM", "reply", []string{forged, "Secret-Header: x"}, ""))
	_, err = raw.Await(func(wire.Message) bool { return true })
	noError(w.t, err)
	noError(w.t, raw.Pub("$JS.API.STREAM.DELETE.x\x1b[2J", "reply", ""))

	// Each request is recorded by the first node that has not received it itself.
	var got []string
	for _, r := range w.waitForRemovals("cleaner", 4) {
		got = append(got, fmt.Sprintf("%s %s %s %s: %s", r.Instance, r.Action, r.Stream, r.From, strings.Replace(r.Detail, id, "ID", 1)))
	}
	slices.Sort(got)
	want := []string{
		`membership-n1 stream.delete VICTIM 127.0.0.1: account shop, stream VICTIM, token ID`,
		`membership-n1 stream.delete x?[2J 127.0.0.1: account shop, stream x?[2J, token ID`,
		`membership-n2 stream.delete KV_carts 127.0.0.1: account shop, stream KV_carts, token ID, client "nightly"`,
		`membership-n2 stream.purge KV_carts 127.0.0.1: account shop, with a filter or limit, stream KV_carts, token ID, client "nightly"`,
	}
	if !slices.Equal(got, want) {
		w.t.Errorf("the audit log has:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	if others := w.auditRecords("--account", "billing"); len(others) > 0 {
		w.t.Errorf("another account has %+v", others)
	}

	auditor := w.AddUser("audrey")
	w.admin("user", "set", "audrey", "--role", "auditor", "--yes")
	for _, path := range []string{"/v1/audit?action=stream.*", "/v1/attention", "/v1/users/cleaner/diagnosis", "/v1/connection-events?all=true"} {
		body := string(w.API(1, auditor).Want(w.t, http.StatusOK, "GET", path, nil).Body)
		if strings.Contains(body, "secret-key") || strings.Contains(body, "Secret-Header") || strings.Contains(body, secret) {
			w.t.Errorf("%s gives an auditor %s", path, body)
		}
	}
}

func (w loginWorld) testFloodOfRemovalsIsFolded() {
	secret, _ := w.machine("flooder")
	nc, err := w.Dial(1, nats.Token(secret))
	noError(w.t, err)
	defer nc.Close()
	for i := range 2500 {
		noError(w.t, nc.Publish("$JS.API.STREAM.PURGE.SAME", nil))
		noError(w.t, nc.Publish(fmt.Sprint("$JS.API.STREAM.DELETE.S", i), nil))
	}
	w.AddUser("during-the-flood")
	noError(w.t, nc.FlushTimeout(patience))

	// Expect 200 deletes with a stream's name, the first delete without a name, the first purge, and
	// a minute later a count of the rest.
	records := w.waitForRemovals("flooder", 204)
	summaries := ""
	for _, r := range records {
		if strings.Contains(r.Detail, " more within ") {
			summaries += r.Detail + "\n"
		}
	}
	if len(records) != 204 || !strings.Contains(summaries, "2499 more") || !strings.Contains(summaries, "2299 more") {
		w.t.Errorf("5,000 requests have made %d entries, and these summaries:\n%s", len(records), summaries)
	}
	// The other nodes have by now had the time to write these a second time.
	if again := w.waitForRemovals("cleaner", 0); len(again) > 4 {
		w.t.Errorf("requests are recorded twice: %+v", again)
	}
	w.admin("audit", "verify")
}

func (w loginWorld) testRemovalAtFrozenService() {
	secret, _ := w.machine("unseen")
	c := w.login(1, tokenOf(secret))
	c.KeepAlive()
	w.Pause(2, cluster.Membership)
	noError(w.t, c.Pub("$JS.API.STREAM.DELETE.FROZEN", "", ""))
	w.waitForRemovals("unseen", 1)
	w.Resume(2, cluster.Membership)
	w.WaitHealthy(time.Minute, 2)
	cluster.WaitFor(w.t, patience, "n2 to record again", func() error {
		noError(w.t, c.Pub("$JS.API.STREAM.DELETE.THAWED", "", ""))
		if records := w.auditRecords("--actor", "unseen", "--action", "stream.delete"); len(records) < 2 {
			return fmt.Errorf("%+v", records)
		}
		return nil
	})
	frozen := slices.DeleteFunc(w.waitForRemovals("unseen", 2), func(r bus.AuditRecord) bool { return r.Stream != "FROZEN" })
	if len(frozen) != 1 {
		w.t.Errorf("the request is recorded as %+v", frozen)
	}
}
