package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestAudit checks the promises of docs/design/audit.md on a live cluster.
func TestAudit(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	a := &auditWorld{world: w, signer: team.NewPerson(t, "signer")}
	t.Run("logins are recorded", a.testLoginsAreRecorded)
	t.Run("late ack duplicates no block", a.testLateAckDuplicatesNoBlock)
	t.Run("a killed server loses and doubles nothing", func(t *testing.T) {
		a.checkSurvivesLeaderFault(t, "kill", 500, func(c *cluster.Cluster, node int) { c.Kill(node, cluster.NATS) },
			func(c *cluster.Cluster, node int) { c.StartNode(node, cluster.NATS) })
	})
	t.Run("a paused server loses and doubles nothing", func(t *testing.T) {
		a.checkSurvivesLeaderFault(t, "pause", 200, func(c *cluster.Cluster, node int) { c.Pause(node, cluster.NATS) },
			func(c *cluster.Cluster, node int) { c.Resume(node, cluster.NATS) })
	})
	t.Run("export resumes and verifies", a.testExportResumesAndVerifies)
	t.Run("tampering is detected", a.testTamperingIsDetected)
}

// auditWorld is a world whose tests write to the audit themselves.
type auditWorld struct {
	*world
	signer *team.Person // signs the checkpoints
}

func (a *auditWorld) connectOps(t *testing.T) *nats.Conn {
	t.Helper()
	return a.connectOpsTo(t, a.URLs(a.NATSURL))
}

func (a *auditWorld) connectOpsTo(t *testing.T, url string) *nats.Conn {
	t.Helper()
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: url, SeedFile: a.Seed("ops"), CAFile: a.CA(), Name: "test-audit", Inbox: "_INBOX_ops", Timeout: 10 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	cluster.WaitReady(t, 10*time.Second, "a connection", func() error {
		if !nc.IsConnected() {
			return errors.New(nc.Status().String())
		}
		return nil
	})
	return nc
}

// startWriter starts a writer. stop ends it as a graceful stop does, and waits for its end.
func (a *auditWorld) startWriter(t *testing.T, instance string, signer audit.Signer) (w *audit.Writer, stop func()) {
	t.Helper()
	return a.startWriterOn(t, a.connectOps(t), instance, signer)
}

func (a *auditWorld) startWriterOn(t *testing.T, nc *nats.Conn, instance string, signer audit.Signer) (w *audit.Writer, stop func()) {
	t.Helper()
	w = audit.NewWriter(audit.Config{
		Conn: nc, Instance: instance, Signer: signer, Every: 500 * time.Millisecond,
		Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
	})
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	done := make(chan struct{})
	go func() { w.Run(ctx); close(done) }()
	var once sync.Once
	stop = func() { once.Do(func() { cancel(); <-done }) }
	t.Cleanup(stop)
	return w, stop
}

// queryAll returns the records of every page of a query.
func (a *auditWorld) queryAll(t *testing.T, q bus.AuditQuery) (out []bus.AuditRecord) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for {
		page, next, err := audit.Read(ctx, a.Ops(), q, nil)
		if err != nil && ctx.Err() == nil && bus.CodeOf(err) == bus.Unavailable {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, page...)
		if next == "" {
			return out
		}
		q.After = next
	}
}

// checkReversePaging checks that the pages of the newest entries have all of them, without a gap.
func (a *auditWorld) checkReversePaging(t *testing.T, q bus.AuditQuery, want []bus.AuditRecord) {
	t.Helper()
	for q.Newest, q.Limit = true, 3; ; {
		page, next, err := audit.Read(t.Context(), a.Ops(), q, nil)
		if err != nil {
			t.Fatal(err)
		}
		rest := max(0, len(want)-len(page))
		if len(page) > 3 || !reflect.DeepEqual(page, append([]bus.AuditRecord{}, want[rest:]...)) {
			t.Fatalf("%+v is not the end of %+v", page, want)
		}
		if want, q.After = want[:rest], next; next == "" {
			break
		}
	}
	if len(want) > 0 {
		t.Errorf("missing: %+v", want)
	}
}

func (a *auditWorld) verify(t *testing.T) bus.AuditReport {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	report, err := audit.Verify(ctx, a.Ops(), []string{a.signer.Key().NKey(), team.PublicKey(t, a.Seed("membership-ctrl"))})
	if err != nil {
		t.Fatal(err)
	}
	return report
}

// audit export goes on where it stopped: after kill -9 in the middle of a line, after Ctrl-C, and
// when the file was rotated away. The files have each entry once, and prove it without the
// cluster.
func (a *auditWorld) testExportResumesAndVerifies(t *testing.T) {
	file := filepath.Join(t.TempDir(), "audit.jsonl")
	as := map[string]string{"UNIBUS_IDENTITY": a.Admin.SeedFile(t)}
	w, stop := a.startWriter(t, "unibusctl-export", a.signer.Pair)
	written := func(what string) func() error {
		return func() error {
			text, err := os.ReadFile(file)
			if err == nil && !bytes.Contains(text, []byte(what)) {
				err = fmt.Errorf("%d bytes without %s", len(text), what)
			}
			return err
		}
	}
	start := func() *exec.Cmd {
		cmd := a.CLICommand(as, "audit", "export", file)
		cmd.Stderr = t.Output()
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		return cmd
	}
	rotate := func(to string) {
		if err := os.Rename(file, file+to); err != nil {
			t.Fatal(err)
		}
	}
	recordWithRetry(t, w, "export.first", "r1")
	running := start()
	cluster.WaitFor(t, time.Minute, "the first entries in the file", written("export.first"))
	cluster.WaitFor(t, time.Minute, "the cursor, without which a rotated file is left as it is", func() error {
		cursor, err := os.ReadFile(file + ".place")
		if err == nil && len(cursor) == 0 {
			err = errors.New("it is empty")
		}
		return err
	})
	_ = running.Process.Kill()
	_ = running.Wait()
	f, err := os.OpenFile(file, os.O_APPEND|os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteString(`{"seq":1,"index":0,"instance":"exp`)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	rotate(".3")
	recordWithRetry(t, w, "export.second", "r2")
	if r := a.CLIEnvironment(as, nil, "audit", "export", "--once", file); r.Code != 0 || written("export.second")() != nil {
		t.Fatalf("exit %d: %s %v", r.Code, r.Stderr, written("export.second")())
	}
	running = start()
	recordWithRetry(t, w, "export.third", "r3")
	cluster.WaitFor(t, time.Minute, "what comes in the file", written("export.third"))
	rotate(".2")
	recordWithRetry(t, w, "export.fourth", "r4")
	cluster.WaitFor(t, time.Minute, "a new file", written("export.fourth"))
	if err := running.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	_ = running.Wait()
	stop() // writes a last checkpoint
	if r := a.CLIEnvironment(as, nil, "audit", "export", "--once", file); r.Code != 0 {
		t.Fatalf("exit %d: %s", r.Code, r.Stderr)
	}

	files := []string{file + ".3", file + ".2", file}
	signers := []string{"audit", "verify", "--signer", a.signer.Key().NKey(), "--signer", team.PublicKey(t, a.Seed("membership-ctrl"))}
	verify := func(files ...string) cluster.Result { // without a cluster
		return a.CLIEnvironment(map[string]string{"UNIBUS_API_URL": "", "UNIBUS_IDENTITY": "", "UNIBUS_CA": ""}, nil,
			slices.Concat(signers, files)...)
	}
	if r := verify(files...); r.Code != 0 || !strings.Contains(r.Stdout, "whole") {
		t.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	piped := a.CLIEnvironment(as, nil, "audit", "export", "--once", "-")
	saved := filepath.Join(t.TempDir(), "saved.jsonl")
	if err := os.WriteFile(saved, []byte("\uFEFF"+strings.ReplaceAll(piped.Stdout, "\n", "\r\n")+"\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if r := verify(saved); piped.Code != 0 || r.Code != 0 {
		t.Errorf("an export to stdout, as Windows saves it: exit %d and %d: %s%s%s", piped.Code, r.Code, piped.Stderr, r.Stdout, r.Stderr)
	}
	var got, want []string
	for _, name := range files {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(text)) {
			var r bus.AuditRecord
			if err := json.Unmarshal([]byte(line), &r); err != nil {
				t.Fatal(err)
			}
			if r.Action != "" {
				got = append(got, fmt.Sprint(r.Seq, ".", r.Index, " ", r.Action))
			}
		}
	}
	for _, r := range a.queryAll(t, bus.AuditQuery{Limit: 1000}) {
		want = append(want, fmt.Sprint(r.Seq, ".", r.Index, " ", r.Action))
	}
	if len(got) < 4 || !slices.Equal(got, want[:min(len(got), len(want))]) {
		t.Errorf("the files have %d entries, and the audit %d, or others", len(got), len(want))
	}

	text, err := os.ReadFile(file + ".2")
	if err != nil {
		t.Fatal(err)
	}
	lines := slices.Collect(bytes.Lines(text))
	n := len(lines) / 2
	for what, changed := range map[string][]byte{
		"a changed byte":          bytes.Replace(text, []byte("export.second"), []byte("export.sfcond"), 1),
		"a removed line":          bytes.Join(slices.Delete(slices.Clone(lines), n, n+1), nil),
		"a swapped pair":          bytes.Join(slices.Concat(lines[:n], lines[n+1:n+2], lines[n:n+1], lines[n+2:]), nil),
		"a file that is left out": nil,
	} {
		if err := os.WriteFile(file+".2", changed, 0o600); err != nil {
			t.Fatal(err)
		}
		if r := verify(files...); r.Code != 1 || !strings.Contains(r.Stdout, "FINDING") {
			t.Errorf("%s: exit %d: %s", what, r.Code, r.Stdout)
		}
	}
}

// The auth service that decides about a connect records the decision under the proven
// key. It does so for an admission, and for the denial of a known user or a stranger.
func (a *auditWorld) testLoginsAreRecorded(t *testing.T) {
	started := time.Now()
	alice, stranger := a.AddUser("alice"), team.NewPerson(t, "stranger")
	a.WaitForLogin(alice, 1, 2, 3)
	if v, err := a.TryLogin(2, stranger); v != team.LoginDenied {
		t.Fatalf("a stranger: %s: %v", v, err)
	}
	if _, err := a.Store.RevokeUser(t.Context(), alice.Key()); err != nil {
		t.Fatal(err)
	}
	if v, err := a.TryLogin(3, alice); v != team.LoginDenied {
		t.Fatalf("after the revoke: %s: %v", v, err)
	}
	for _, want := range []bus.AuditEntry{
		{User: alice.Key().NKey(), Result: "allow", Detail: "active"},
		{User: alice.Key().NKey(), Result: "deny", Code: bus.Forbidden, Detail: "revoked"},
		{User: stranger.Key().NKey(), Result: "deny", Code: bus.Unauthenticated, Detail: "unknown"},
	} {
		cluster.WaitFor(t, 10*time.Second, fmt.Sprintf("%s of a connect in the audit", want.Result), func() error {
			got := a.queryAll(t, bus.AuditQuery{User: want.User, Kind: bus.AuditConnect, Since: started})
			if !slices.ContainsFunc(got, func(r bus.AuditRecord) bool {
				return strings.HasPrefix(r.Instance, "authcallout-n") && r.Action == "connect" && r.Actor == want.User &&
					r.From == "127.0.0.1" &&
					r.Result == want.Result && r.Code == want.Code && r.Detail == want.Detail && time.Since(r.At) < time.Minute
			}) {
				return fmt.Errorf("%+v is not among %+v", want, got)
			}
			return nil
		})
	}
	if report := a.verify(t); !report.OK || report.Entries < 5 {
		t.Errorf("%+v", report)
	}
	if others := a.queryAll(t, bus.AuditQuery{User: alice.Key().NKey(), Action: "user.*"}); len(others) != 0 {
		t.Errorf("a filter lets through %+v", others)
	}
}

// If the response to a stored block comes too late, the writer finds the block in the
// stream. It reports success, and does not store the block again.
func (a *auditWorld) testLateAckDuplicatesNoBlock(t *testing.T) {
	line := newDelayProxy(t, strings.TrimPrefix(a.NATSURL(1), "tls://"))
	w, stop := a.startWriterOn(t, a.connectOpsTo(t, "tls://"+line.address), "unibusctl-w0", nil)
	recordWithRetry(t, w, "test.lost", "first")
	for i := range 3 {
		line.hold()
		done := make(chan error, 1)
		go func() {
			done <- w.Record(t.Context(), bus.AuditEntry{
				Kind: bus.AuditOutcome, Action: "test.lost",
				Request: fmt.Sprintf("lost%d", i), Result: "ok",
			})
		}()
		held := time.After(1200 * time.Millisecond) // longer than the writer waits for one answer
		cluster.WaitFor(t, 5*time.Second, "the block to be stored while its writer hears nothing", func() error {
			if n := len(a.queryAll(t, bus.AuditQuery{Action: "test.lost"})); n != i+2 {
				return fmt.Errorf("%d entries", n)
			}
			return nil
		})
		<-held
		line.release()
		if err := <-done; err != nil {
			t.Errorf("lost%d: %v", i, err)
		}
	}
	stop()
	got := a.queryAll(t, bus.AuditQuery{Action: "test.lost"})
	if len(got) != 4 {
		t.Errorf("%d entries, want 4: %+v", len(got), got)
	}
	a.checkReversePaging(t, bus.AuditQuery{Action: "test.lost"}, got)
}

// delayProxy forwards connections to a server. Between hold and release it keeps back
// the responses of the server.
type delayProxy struct {
	address string
	mu      sync.RWMutex // write-locked between hold and release
}

func (p *delayProxy) hold() { p.mu.Lock() }

func (p *delayProxy) release() { p.mu.Unlock() }

func newDelayProxy(t *testing.T, server string) *delayProxy {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	l := &delayProxy{address: ln.Addr().String()}
	go func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			upstream, err := net.Dial("tcp", server)
			if err != nil {
				_ = client.Close()
				continue
			}
			go func() { _, _ = io.Copy(upstream, client); _ = upstream.Close() }()
			go func() { _, _ = io.Copy(delayedWriter{l, client}, upstream); _ = client.Close() }()
		}
	}()
	return l
}

// delayedWriter writes to a client, and waits while the responses are kept back.
type delayedWriter struct {
	proxy  *delayProxy
	client net.Conn
}

func (w delayedWriter) Write(b []byte) (int, error) {
	w.proxy.mu.RLock()
	defer w.proxy.mu.RUnlock()
	return w.client.Write(b)
}

// Four writers, two of which share a name, record entries while the leader of the
// stream fails. Each confirmed entry is stored exactly once, and every other one at
// most once. The audit verifies.
func (a *auditWorld) checkSurvivesLeaderFault(t *testing.T, fault string, records int, take, giveBack func(*cluster.Cluster, int)) {
	action := "test." + fault
	writers := make([]*audit.Writer, 4)
	stops := make([]func(), len(writers))
	for i, name := range []string{"unibusctl-w1", "unibusctl-w2", "unibusctl-w3", "unibusctl-w3"} {
		var signer audit.Signer
		if i == 0 {
			signer = a.signer.Pair
		}
		writers[i], stops[i] = a.startWriter(t, name, signer)
	}
	var acked sync.Map
	var confirmed, failed atomic.Int64
	var back atomic.Bool
	half := make(chan struct{})
	var all sync.WaitGroup
	for i := range records {
		all.Go(func() {
			w := writers[i%len(writers)]
			for try := 0; ; try++ {
				id := fmt.Sprintf("r%d.%d", i, try)
				err := w.Record(t.Context(), bus.AuditEntry{
					Kind: bus.AuditOutcome, Action: action + ".record",
					Actor: "direct", Request: id, Result: "ok",
				})
				if err == nil {
					acked.Store(id, true)
					if n := confirmed.Add(1); n == int64(records/2) {
						close(half)
					}
					return
				}
				failed.Add(1)
				if bus.CodeOf(err) != bus.Unavailable || try == 20 {
					t.Errorf("%s: %v", id, err)
					return
				}
			}
		})
		if i == records/2 { // the second half begins right before the server fails
			<-notifyAtCount(&confirmed, 1)
			leader := a.auditLeader(t)
			all.Go(func() { take(a.Cluster.In(t), leader) })
			defer func() {
				if !back.Swap(true) {
					giveBack(a.Cluster.In(t), leader)
				}
				a.WaitHealthy(30 * time.Second)
			}()
			if fault == "pause" { // the old leader resumes while the writers still retry
				all.Go(func() {
					if <-notifyAtCount(&failed, int64(records)/4); !back.Swap(true) {
						giveBack(a.Cluster.In(t), leader)
					}
				})
			}
		}
	}
	all.Wait()
	<-half
	for _, stop := range stops[1:3] {
		stop()
	}
	recordWithRetry(t, writers[3], action+".end", "end")
	stops[3]()
	stops[0]() // the last one: it signs a checkpoint over all entries
	found := map[string]int{}
	for _, r := range a.queryAll(t, bus.AuditQuery{Action: action + ".record", Limit: 77}) {
		if found[r.Request]++; found[r.Request] > 1 {
			t.Errorf("%s is there twice", r.Request)
		}
	}
	acked.Range(func(id, _ any) bool {
		if found[id.(string)] != 1 {
			t.Errorf("%s was confirmed and is not there", id)
		}
		return true
	})
	report := a.verify(t)
	t.Logf("%d confirmed, %d tries failed, %d entries, %d blocks, %d checkpoints, %d unsigned", confirmed.Load(),
		failed.Load(), report.Entries, report.Blocks, report.Checkpoints, report.Unsigned)
	if !report.OK || report.Checkpoints == 0 || report.Dropped != 0 {
		t.Errorf("%+v", report)
	}
}

// recordWithRetry records one entry. It retries for 20 s, until the servers agree on a
// leader.
func recordWithRetry(t *testing.T, w *audit.Writer, action, request string) {
	t.Helper()
	cluster.WaitFor(t, 20*time.Second, "an entry to be stored", func() error {
		return w.Record(t.Context(), bus.AuditEntry{
			Kind: bus.AuditOutcome, Action: action, Actor: "direct",
			Request: request, Result: "ok",
		})
	})
}

// notifyAtCount returns a channel that is closed when n is at least want, or after 30 s.
func notifyAtCount(n *atomic.Int64, want int64) <-chan struct{} {
	ch := make(chan struct{})
	go func() {
		defer close(ch)
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		_ = cluster.Poll(ctx, func(context.Context) error {
			if n.Load() < want {
				return errors.New("not yet")
			}
			return nil
		})
	}()
	return ch
}

func (a *auditWorld) auditLeader(t *testing.T) (node int) {
	t.Helper()
	cluster.WaitReady(t, 20*time.Second, "a leader of the audit", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		for _, h := range stream.HealthOfAll(ctx, a.Ops()) {
			for _, i := range a.Nodes() {
				if h.Stream == stream.Audit && h.Leader == a.Node(i) {
					node = i
					return nil
				}
			}
		}
		return errors.New("none")
	})
	return node
}

// The holder of the ops key can delete the audit and store a changed copy. Verify then
// names the block that was altered, and reports a gap if the newest blocks are
// missing.
func (a *auditWorld) testTamperingIsDetected(t *testing.T) {
	for _, i := range a.Nodes() { // blocks that they store between copy and deletion would be missing
		a.In(t).Term(i, cluster.Authcallout, cluster.Membership)
	}
	w, stop := a.startWriter(t, "unibusctl-w4", a.signer.Pair)
	for i := range 5 {
		recordWithRetry(t, w, fmt.Sprintf("user.revoke.%d", i), "")
	}
	// The signed checkpoint must cover all entries before one of them is altered.
	cluster.WaitFor(t, 10*time.Second, "a checkpoint over everything", func() error {
		if r := a.verify(t); r.Unsigned > 0 || !r.OK {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	js, err := jetstream.New(a.Ops())
	if err != nil {
		t.Fatal(err)
	}
	kept := a.messages(t, js)
	victim := slices.IndexFunc(kept, func(m *nats.Msg) bool { return bytes.Contains(m.Data, []byte("user.revoke.2")) })
	number := blockNumber(t, kept[victim].Data)
	altered := slices.Clone(kept)
	altered[victim] = &nats.Msg{
		Subject: kept[victim].Subject,
		Data:    bytes.Replace(kept[victim].Data, []byte("user.revoke.2"), []byte("user.resume.2"), 1),
	}
	a.recreateStream(t, js, altered)
	report := a.verify(t)
	if !slices.ContainsFunc(report.Findings, func(f bus.AuditFinding) bool {
		return f.Seq == uint64(victim+1) && f.Instance == "unibusctl-w4" && f.N == number && strings.Contains(f.Problem, "altered")
	}) || report.OK {
		t.Errorf("block %d at sequence %d is not named: %+v", number, victim+1, report.Findings)
	}
	stop()

	a.recreateStream(t, js, kept) // an unchanged copy has no findings
	if report := a.verify(t); !report.OK {
		t.Errorf("a faithful copy: %+v", report.Findings)
	}

	// The newest blocks are removed while their writer runs. It continues after the
	// last block that it has written, so the gap shows.
	w, stop = a.startWriter(t, "unibusctl-w5", nil)
	for range 3 {
		recordWithRetry(t, w, "user.add", "")
	}
	short := a.messages(t, js)
	for !strings.HasSuffix(short[len(short)-1].Subject, "unibusctl-w5") { // skip blocks that others have stored since
		short = short[:len(short)-1]
	}
	a.recreateStream(t, js, short[:len(short)-2])
	recordWithRetry(t, w, "user.add", "")
	stop()
	report = a.verify(t)
	if !slices.ContainsFunc(report.Findings, func(f bus.AuditFinding) bool {
		return f.Instance == "unibusctl-w5" &&
			f.N == 2 && f.Seq == 0
	}) {
		t.Errorf("blocks 2 to 3 of w5 are gone, and %+v", report.Findings)
	}
}

func blockNumber(t *testing.T, data []byte) uint64 {
	t.Helper()
	var b struct {
		N uint64 `json:"n"`
	}
	if err := json.Unmarshal(data, &b); err != nil {
		t.Fatal(err)
	}
	return b.N
}

// messages returns all messages of the audit log, from sequence 1 on.
func (a *auditWorld) messages(t *testing.T, js jetstream.JetStream) (out []*nats.Msg) {
	t.Helper()
	s, err := js.Stream(t.Context(), stream.Audit)
	if err != nil {
		t.Fatal(err)
	}
	for seq := uint64(1); seq <= s.CachedInfo().State.LastSeq; seq++ {
		m, err := s.GetMsg(t.Context(), seq)
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, &nats.Msg{Subject: m.Subject, Data: m.Data})
	}
	return out
}

// recreateStream deletes the stream of the audit log, and creates it again with these messages.
func (a *auditWorld) recreateStream(t *testing.T, js jetstream.JetStream, ms []*nats.Msg) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "the stream again", func() error {
		if err := js.DeleteStream(t.Context(), stream.Audit); err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) {
			return err
		}
		if _, err := js.CreateStream(t.Context(), stream.Definition(stream.Audit)); err != nil {
			return err
		}
		for i, m := range ms {
			ack, err := js.PublishMsg(t.Context(), m)
			if err != nil {
				return err
			}
			if ack.Sequence != uint64(i+1) {
				return errors.New("a live writer came between")
			}
		}
		return nil
	})
}

// After a key rotation, the log has checkpoints from a key that the nodes no longer use. It verifies through the API if,
// and only if, the caller passes both keys.
func TestAuditTrustsAFormerSigner(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	a := &auditWorld{world: newWorld(t, cluster.Options{}), signer: team.NewPerson(t, "signer")}
	writer, stop := a.startWriter(t, "unibusctl-former", a.signer.Pair)
	recordWithRetry(t, writer, "former.entry", "former")
	stop() // writes a checkpoint

	formerKey := a.signer.Key().NKey()
	currentKey := team.PublicKey(t, a.Seed("membership-ctrl"))
	asAdmin := map[string]string{"UNIBUS_IDENTITY": a.Admin.SeedFile(t)}
	verify := func(signers ...string) (bus.AuditReport, cluster.Result) {
		args := []string{"audit", "verify", "--json"}
		for _, signer := range signers {
			args = append(args, "--signer", signer)
		}
		result := a.CLIEnvironment(asAdmin, nil, args...)

		var output struct{ Report bus.AuditReport }
		if err := json.Unmarshal([]byte(result.Stdout), &output); err != nil {
			t.Fatalf("%v: %+v", err, result)
		}
		return output.Report, result
	}

	cluster.WaitFor(t, 3*time.Minute, "the log to verify with both keys", func() error {
		if report, result := verify(formerKey, currentKey); result.Code != 0 || len(report.Signers) != 2 {
			return fmt.Errorf("exit code %d with the signers %s: %s", result.Code, report.Signers, result.Stderr)
		}
		return nil
	})

	for _, c := range []struct {
		signers   []string
		untrusted string
	}{
		{nil, formerKey},
		{[]string{currentKey}, formerKey},
		{[]string{formerKey}, currentKey},
	} {
		report, result := verify(c.signers...)
		if result.Code != 1 || !slices.Equal(report.UntrustedSigners, []string{c.untrusted}) || !strings.Contains(result.Stderr, "--signer") {
			t.Errorf("with the signers %s: exit code %d, untrusted %s: %s", c.signers, result.Code, report.UntrustedSigners, result.Stderr)
		}
	}
}
