package rooms

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/room/history"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestCursors checks that no kind of reader skips a message of a durable room without delivering it or
// reporting the gap. Each subtest has rooms and users of its own.
func TestCursors(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true})
	w.WriteAdminSeed(w.Admin)
	for _, s := range []struct {
		name string
		test func(*cursorWorld, *testing.T)
	}{
		{"readers survive key changes", (*cursorWorld).testReadersSurviveKeyChanges},
		{"restore is reported to readers", (*cursorWorld).testRestoreIsReportedToReaders},
		{"large messages are no restore", (*cursorWorld).testLargeMessagesAreNoRestore},
		{"expired and lost messages are reported", (*cursorWorld).testExpiredAndLostMessagesAreReported},
		{"expiry of all messages is reported", (*cursorWorld).testExpiryOfAllMessagesIsReported},
		{"too many long polls block nobody", (*cursorWorld).testTooManyLongPollsBlockNobody},
		{"forwarder works with full bucket", (*cursorWorld).testForwarderWorksWithFullBucket},
		{"open room gets acks once durable", (*cursorWorld).testOpenRoomGetsAcksOnceDurable},
	} {
		t.Run(s.name, func(t *testing.T) { s.test(&cursorWorld{&world{w.In(t)}}, t) })
	}
}

type cursorWorld struct{ *world }

// readerOutput is what a reader has printed or delivered so far.
type readerOutput struct {
	name string
	cluster.Buffer
	stop func()
}

// waitForTexts waits until the output contains all texts.
func (o *readerOutput) waitForTexts(t *testing.T, texts ...string) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, o.name, func() error {
		got := o.String()
		var absent []string
		for _, text := range texts {
			if !strings.Contains(got, text) {
				absent = append(absent, text)
			}
		}
		if len(absent) > 0 {
			return fmt.Errorf("%d of %d are absent, first %q. It ends with:\n%s", len(absent), len(texts), absent[0],
				got[max(0, len(got)-2000):])
		}
		return nil
	})
}

// start runs unibusctl with an identity until stop, or the end of the test.
func (c *cursorWorld) start(t *testing.T, seed string, args ...string) *readerOutput {
	t.Helper()
	return c.startFrom(t, c.Bin, seed, args...)
}

// startFrom is like start, with the unibusctl in the directory bin.
func (c *cursorWorld) startFrom(t *testing.T, bin, seed string, args ...string) *readerOutput {
	t.Helper()
	o := &readerOutput{name: "unibusctl " + strings.Join(args, " ")}
	cmd := c.CLICommand(map[string]string{"UNIBUS_IDENTITY": seed}, args...)
	cmd.Path = filepath.Join(bin, "unibusctl")
	cmd.Stdout, cmd.Stderr, cmd.Cancel = &o.Buffer, &o.Buffer, nil
	_, err := cmd.StdinPipe() // room pipe ends with its stdin
	noError(t, err)
	noError(t, cmd.Start())
	o.stop = sync.OnceFunc(func() {
		_ = cmd.Process.Signal(os.Interrupt)
		_ = cmd.Wait()
	})
	t.Cleanup(o.stop)
	return o
}

// webUI runs unibusctl ui, and returns the events of a page that shows the room.
func (c *cursorWorld) webUI(t *testing.T, seed string, room bus.RoomID) *readerOutput {
	t.Helper()
	ui := c.start(t, seed, "ui", "--no-open")
	ui.waitForTexts(t, "/#", "\n")
	printed := ui.String()
	link, err := url.Parse(strings.Fields(printed[strings.Index(printed, "http://"):])[0])
	noError(t, err)
	origin, session := "http://127.0.0.1:"+link.Port(), ""
	request := func(method, path, body string) io.ReadCloser {
		r, err := http.NewRequestWithContext(t.Context(), method, origin+path, strings.NewReader(body))
		noError(t, err)
		r.Header = http.Header{"Origin": {origin}, "Authorization": {"Bearer " + session}}
		resp, err := http.DefaultClient.Do(r) // the caller closes the body
		noError(t, err)
		if resp.StatusCode != http.StatusOK || resp.Header.Get("Cache-Control") != "no-store" {
			t.Fatalf("%s: %s %v", path, resp.Status, resp.Header)
		}
		return resp.Body
	}
	entered := request(http.MethodPost, "/enter", fmt.Sprintf(`{"secret":%q}`, link.Fragment))
	raw, err := io.ReadAll(entered)
	noError(t, err)
	noError(t, entered.Close())
	var in struct{ Session string }
	(&team.Response{Body: raw}).Decode(t, &in)
	session = in.Session
	page := &readerOutput{name: "the web UI", stop: ui.stop}
	events := request(http.MethodGet, "/events?at=rooms/"+string(room), "")
	go func() {
		_, _ = io.Copy(&page.Buffer, events)
		_ = events.Close()
	}()
	page.waitForTexts(t, `"fresh":true`)
	return page
}

// subscribe returns what a subscription of the SDK delivers and reports.
func subscribe(t *testing.T, room *sdk.Room, from sdk.StartPosition) *readerOutput {
	t.Helper()
	o := &readerOutput{name: "the SDK"}
	h, err := room.Subscribe(timeoutContext(t),
		sdk.SubscribeOptions{From: from, OnGap: func(g sdk.Gap) { _, _ = fmt.Fprintln(&o.Buffer, g.Err()) }},
		func(m sdk.Message) { _, _ = o.Write(m.Data) })
	noError(t, err)
	t.Cleanup(h.Unsubscribe)
	return o
}

// durableRoom creates a room of the admin, and returns it to publish in.
func (c *cursorWorld) durableRoom(t *testing.T, id bus.RoomID, flags ...string) *sdk.Room {
	t.Helper()
	c.run(t, append([]string{"room", "create", string(id), "--durable"}, flags...)...)
	return c.OpenRoom(t, c.Admin, id)
}

func (c *cursorWorld) run(t *testing.T, args ...string) cluster.Result {
	t.Helper()
	r := team.RetryCommand(func() cluster.Result { return c.CLI(args...) })
	if r.Code != 0 {
		t.Fatalf("unibusctl %s: exit %d: %s%s", strings.Join(args, " "), r.Code, r.Stdout, r.Stderr)
	}
	return r
}

// member adds a new writer to a room, and returns the file of their identity.
func (c *cursorWorld) member(t *testing.T, room bus.RoomID, name string) string {
	t.Helper()
	p := c.AddUser(string(room) + "-" + name)
	c.Join(room, p, bus.Writer)
	return p.SeedFile(t)
}

// publish sends the alerts "prefix-1;" and so on, and returns their texts.
func publish(t *testing.T, room *sdk.Room, prefix string, n int) (texts []string) {
	t.Helper()
	for i := range n {
		texts = append(texts, fmt.Sprintf("%s-%d;", prefix, i+1))
		_, err := room.Publish(timeoutContext(t), "alert", []byte(texts[i]))
		noError(t, err)
	}
	return texts
}

// serviceConn connects to the account of the rooms as the membership service does.
func (c *cursorWorld) serviceConn(t *testing.T) *nats.Conn {
	t.Helper()
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: c.URLs(c.NATSURL), SeedFile: c.Seed("membership-bus"), CAFile: c.CA(), Name: "test-cursors",
		Inbox: "_INBOX_membership", Timeout: 20 * time.Second,
	})
	noError(t, err)
	t.Cleanup(nc.Close)
	return nc
}

func (c *cursorWorld) createReadToken(t *testing.T, room bus.RoomID, name bus.HookName) string {
	t.Helper()
	made, err := c.SDK(t, c.Admin).CreateHook(timeoutContext(t), room, bus.NewHook{Name: name, Reads: true})
	noError(t, err)
	return made.Secret
}

// readOnce makes one request to /read of a node.
func (c *cursorWorld) readOnce(ctx context.Context, node int, secret, query string) (*team.Response, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, c.APIURL(node)+"/read?"+query, nil)
	if err != nil {
		return nil, err
	}
	r.Header.Set("Authorization", "Bearer "+secret)
	return c.API(node, c.Admin).RoundTrip(r)
}

// read repeats a request to /read while the answer is 503, and checks its status and that it has
// all texts. It returns the last line.
func (c *cursorWorld) read(t *testing.T, node int, secret, query string, status int, texts ...string) string {
	t.Helper()
	var resp *team.Response
	cluster.WaitFor(t, time.Minute, "an answer of /read", func() (err error) {
		if resp, err = c.readOnce(t.Context(), node, secret, query); err == nil && resp.Status == http.StatusServiceUnavailable {
			err = fmt.Errorf("%s", resp)
		}
		return err
	})
	if resp.Status != status || resp.Header.Get("Cache-Control") != "no-store" {
		t.Fatalf("/read?%s: %v %s, want status %d", query, resp.Header, resp, status)
	}
	for _, text := range texts {
		if !strings.Contains(string(resp.Body), text) {
			t.Errorf("/read?%s lacks %s: %s", query, text, resp)
		}
	}
	lines := strings.Split(strings.TrimSpace(string(resp.Body)), "\n")
	return lines[len(lines)-1]
}

const countAlertsCommand = `echo "open=$UNIBUS_OPEN;"`

// Members come and go as fast as possible, each time with a new key and a message under it.
// Read tokens are not tested, because encrypted rooms do not allow them.
func (c *cursorWorld) testReadersSurviveKeyChanges(t *testing.T) {
	const id = "vault"
	changes := 16 // twice the burst of the rate limit on key requests
	if cluster.Full {
		changes = 300
	}
	owner := c.connectWithKeys(t, c.Admin)
	c.AddRoom(id, c.Admin, bus.RoomOptions{Encrypted: true, Durable: true})
	_, err := owner.keys.Rekey(timeoutContext(t), id, sdk.RekeyOptions{})
	noError(t, err)
	admit := func(name string) *keyedUser {
		k := c.connectWithKeys(t, c.AddUser("vault-"+name))
		_, _, err := owner.keys.AddMember(timeoutContext(t), id, k.Name, bus.Writer)
		noError(t, err)
		return k
	}
	pager := c.start(t, admit("pager").SeedFile(t), "room", "pager", id, "--from", "start", "--wait", "10s", "--exec", countAlertsCommand)
	forwarder := admit("forward").SeedFile(t)
	readers := []*readerOutput{
		c.start(t, forwarder, "room", "forward", id, "--from", "start", "--exec", "cat"),
		subscribe(t, admit("sdk").room(t, id), sdk.FromStart()),
		c.start(t, admit("sub").SeedFile(t), "room", "sub", id, "--from", "start", "--follow"),
		c.start(t, admit("pipe").SeedFile(t), "room", "pipe", "--json", id+"@start"),
		c.webUI(t, admit("ui").SeedFile(t), id),
	}
	historian, guest := admit("history"), c.connectWithKeys(t, c.AddUser("vault-guest"))
	room := owner.room(t, id)
	texts := publish(t, room, "ready", 1)
	for _, r := range readers {
		r.waitForTexts(t, texts...)
	}
	began := time.Now()
	for n := range changes {
		if n%2 == 0 {
			_, _, err = owner.keys.AddMember(timeoutContext(t), id, guest.Name, bus.Reader)
		} else if _, err = owner.api.RemoveMember(timeoutContext(t), id, guest.Name); err == nil {
			_, err = owner.keys.Rekey(timeoutContext(t), id, sdk.RekeyOptions{})
		}
		noError(t, err)
		texts = append(texts, publish(t, room, fmt.Sprint("change-", n), 1)...)
	}
	took := time.Since(began)
	for _, r := range readers {
		r.waitForTexts(t, texts...)
	}
	t.Logf("%d membership changes in %s; all subscribers had every message %s later", changes, took.Round(time.Millisecond),
		(time.Since(began) - took).Round(time.Millisecond))
	c.start(t, historian.SeedFile(t), "room", "history", id, "--limit", "0").waitForTexts(t, texts...)
	pager.waitForTexts(t, fmt.Sprintf("open=%d;", len(texts)))

	// While the forwarder may not use its file of trusted keys, it is stuck, and skips nothing.
	trust := forwarder + ".trust"
	noError(t, os.Chmod(trust, 0o666))
	_, err = owner.keys.Rekey(timeoutContext(t), id, sdk.RekeyOptions{Force: true})
	noError(t, err)
	texts = publish(t, room, "stalled", 1)
	cluster.WaitFor(t, time.Minute, "a stuck forwarder", func() error {
		all, err := owner.api.Forwarders(t.Context(), id)
		if err == nil && !slices.ContainsFunc(all,
			func(f bus.ForwardInfo) bool { return f.Name == "forward" && f.Is == bus.ForwarderStalled }) {
			err = fmt.Errorf("%+v", all)
		}
		return err
	})
	noError(t, os.Chmod(trust, 0o600))
	readers[0].waitForTexts(t, append(texts, "wait for their key", "chmod 600")...)
}

// A room goes back to message 3, as after a restore at level 12, and grows beyond the cursor 7.
func (c *cursorWorld) testRestoreIsReportedToReaders(t *testing.T) {
	const id, restored = "restored", "an older state of room restored was restored"
	room, service := c.durableRoom(t, id), c.serviceConn(t)
	byNumber := c.createReadToken(t, id, "number")
	byTime := c.createReadToken(t, id, "time")
	behind := c.createReadToken(t, id, "behind")
	seed, closedSeed := c.member(t, id, "reader"), c.member(t, id, "closed")
	publish(t, room, "kept", 3)
	var backup []stream.Record
	saved, err := history.Read(t.Context(), service, id, func(m stream.Record) error {
		backup = append(backup, m)
		return nil
	})
	noError(t, err)
	lost := publish(t, room, "lost", 3)
	running := []*readerOutput{
		c.start(t, seed, "room", "sub", id, "--from", "start", "--follow", "--quiet"),
		c.start(t, seed, "room", "forward", id, "--from", "start", "--exec", "cat"),
		c.webUI(t, seed, id),
	}
	for _, r := range running {
		r.waitForTexts(t, lost...)
	}
	c.webUI(t, closedSeed, id).stop() // at its first run, everything counts as read
	var cursor struct {
		Next uint64
		At   string
	}
	(&team.Response{Body: []byte(c.read(t, 1, byTime, "wait=0&from=1&at=", http.StatusOK, lost...))}).Decode(t, &cursor)
	if last := c.read(t, 1, byNumber, "wait=0&from=1", http.StatusOK); last != `{"next":7}` || cursor.Next != 7 {
		t.Fatalf("the cursors are %s and %+v", last, cursor)
	}

	noError(t, history.Drop(t.Context(), service, id))
	restore, err := history.BeginRestore(t.Context(), service, id, bus.Retention{}, saved.Extent, stream.NewestLevel)
	noError(t, err)
	for _, m := range backup {
		noError(t, restore.Write(t.Context(), m))
	}
	noError(t, restore.Finish(t.Context()))
	c.read(t, 1, byNumber, "wait=0&from=7", http.StatusConflict, "from=4")
	c.waitUntilRoomsReopen(t)
	fresh := publish(t, room, "new", 6)

	at := "7@" + cursor.At
	for _, r := range append(running,
		c.start(t, seed, "room", "history", id, "--from", at),
		c.start(t, seed, "room", "pipe", "--json", id+"@"+at),
		c.webUI(t, closedSeed, id),
	) {
		r.waitForTexts(t, append(fresh, restored)...)
	}
	c.read(t, 2, byTime, "wait=0&from=7&at="+cursor.At, http.StatusOK, append(fresh, `{"restored":4}`, `{"next":10,"at":"`)...)
	for _, node := range c.Nodes() {
		c.read(t, node, byNumber, "wait=0&from=7", http.StatusConflict, "has lost its newest messages", "from=4")
	}
	c.read(t, 2, byNumber, "wait=0&from=4", http.StatusOK, fresh...)
	c.read(t, 3, byNumber, "wait=0&from=7", http.StatusOK, "new-4;")
	c.read(t, 1, behind, "wait=0&from=2", http.StatusOK, fresh...) // it has missed nothing
	c.read(t, 2, behind, "wait=0&from=10", http.StatusOK)
	c.read(t, 3, c.createReadToken(t, id, "later"), "wait=0&from=7", http.StatusOK, "new-4;")
}

func (c *cursorWorld) waitUntilRoomsReopen(t *testing.T) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, "every node to open the room again", func() error {
		for _, node := range c.Nodes() {
			if h, err := c.Healthz(t.Context(), node); err != nil || strings.Contains(h.Error, "take no new ones") {
				return fmt.Errorf("n%d: %q (%w)", node, h.Error, err)
			}
		}
		return nil
	})
}

// The messages before the start position fill several pages.
func (c *cursorWorld) testLargeMessagesAreNoRestore(t *testing.T) {
	room := c.durableRoom(t, "large")
	for range 12 {
		_, err := room.Publish(timeoutContext(t), "text", make([]byte, 200<<10))
		noError(t, err)
	}
	want := publish(t, room, "m", 2)
	reader := subscribe(t, room, sdk.FromSequence(13))
	reader.waitForTexts(t, want...)
	if got := reader.String(); got != strings.Join(want, "") {
		t.Errorf("received %d bytes, want only %q", len(got), want)
	}
}

// Readers learn of the gap although no later message reveals it. The shortest --max-age is two minutes, so the test
// removes the messages as retention would, oldest first.
func (c *cursorWorld) testExpiryOfAllMessagesIsReported(t *testing.T) {
	const id, expired = "emptied", "messages 2 to 3 of room emptied are no longer stored"
	room := c.durableRoom(t, id)
	secret, seed := c.createReadToken(t, id, "reader"), c.member(t, id, "late-reader")
	publish(t, room, "m", 3)
	service := c.serviceConn(t)
	for seq := range uint64(3) {
		noError(t, history.Remove(t.Context(), service, id, seq+1))
	}
	cluster.WaitFor(t, time.Minute, "every replica to have removed them", func() error {
		found, err := history.Read(t.Context(), service, id, func(stream.Record) error { return nil })
		if err == nil && found.Messages != 0 {
			err = fmt.Errorf("%+v", found)
		}
		return err
	})

	c.read(t, 1, secret, "from=1", http.StatusOK, `{"missing":3}`, `{"next":4}`)
	c.read(t, 2, secret, "wait=0&from=999", http.StatusConflict, "ends with message 3", "Either from is wrong", "from=4")
	subscribe(t, room, sdk.FromSequence(2)).waitForTexts(t, expired)
	c.start(t, seed, "room", "sub", id, "--from", "2").waitForTexts(t, expired)
	c.start(t, seed, "room", "sub", id, "--from", "2", "--follow").waitForTexts(t, expired)
}

// Of 12 messages, retention removes 1 and 2, a member deletes 5, and 7 and 8 vanish from all nodes.
func (c *cursorWorld) testExpiredAndLostMessagesAreReported(t *testing.T) {
	const id = "holes"
	const expired, lost = "messages 1 to 2 of room holes are no longer stored", "messages 7 to 8 of room holes are lost"
	room := c.durableRoom(t, id, "--max-messages", "10")
	secret, seed := c.createReadToken(t, id, "reader"), c.member(t, id, "reader")
	if last := c.read(t, 1, secret, "from=new", http.StatusOK); last != `{"next":1}` {
		t.Fatalf("a new room begins at %s", last)
	}
	publish(t, room, "m", 12)
	c.run(t, "room", "delete-message", id, "5", "--yes")
	service := c.serviceConn(t)
	for _, seq := range []uint64{7, 8} {
		noError(t, history.Remove(t.Context(), service, id, seq))
	}
	cluster.WaitFor(t, time.Minute, "every replica to have removed them", func() error {
		found, err := history.Read(t.Context(), service, id, func(stream.Record) error { return nil })
		if err == nil && found.Messages != 7 {
			err = fmt.Errorf("%+v", found)
		}
		return err
	})

	c.read(t, 1, secret, "wait=0&from=1", http.StatusOK, `{"missing":4,"lost":2}`, "m-12;")
	c.read(t, 2, secret, "wait=0", http.StatusOK, `{"missing":2,"lost":2}`, "m-3;")
	subscribe(t, room, sdk.FromSequence(1)).waitForTexts(t, expired, lost, "m-12;")
	for _, args := range [][]string{ // one at a time: each read across the gap searches all replicas
		{"room", "sub", id, "--from", "1", "--follow", "--quiet"},
		{"room", "history", id, "--from", "1"},
		{"room", "pipe", "--json", id + "@1"},
		{"room", "forward", id, "--from", "1", "--exec", "cat"},
	} {
		r := c.start(t, seed, args...)
		if r.waitForTexts(t, expired, lost, "m-12;"); strings.Contains(r.String(), "message 5 ") {
			t.Errorf("%s reports a hidden message: %s", r.name, r.String())
		}
		r.stop()
	}
	if r := c.run(t, "room", "history", id); !strings.Contains(r.Stderr, lost) ||
		strings.Contains(r.Stderr, "no longer stored") || strings.Count(r.Stdout, "\n") != 7 {
		t.Errorf("the newest messages: %s%s", r.Stdout, r.Stderr)
	}
	c.webUI(t, seed, id).waitForTexts(t, lost)
	c.start(t, seed, "room", "pager", id, "--from", "1", "--exec", countAlertsCommand).waitForTexts(t, expired, lost, "open=7;")

	// The newest message vanishes too, so that no later one reveals the gap.
	room = c.durableRoom(t, "tail")
	publish(t, room, "m", 2)
	noError(t, history.Remove(t.Context(), service, "tail", 2))
	cluster.WaitFor(t, time.Minute, "a warning of the lost end", func() error {
		if r := c.CLI("room", "history", "tail"); r.Code != 0 || !strings.Contains(r.Stdout, "m-1;") ||
			!strings.Contains(r.Stderr, "message 2 of room tail is lost") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	subscribe(t, room, sdk.FromStart()).waitForTexts(t, append(publish(t, room, "later", 1), "message 2 of room tail is lost")...)
}

// More long polls wait on one read token than its limit allows. Neither they nor another token of the same
// creator are locked out.
func (c *cursorWorld) testTooManyLongPollsBlockNobody(t *testing.T) {
	const id = "crowded"
	room := c.durableRoom(t, id)
	crowded, other := c.createReadToken(t, id, "crowded"), c.createReadToken(t, id, "other")
	publish(t, room, "old", 1)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	answers := make(chan string, 17)
	for range cap(answers) {
		go func() {
			resp, err := c.readOnce(ctx, 1, crowded, "wait=50&from=2")
			if err != nil {
				answers <- err.Error()
				return
			}
			answers <- resp.Header.Get("Unibus-Warning") + " " + resp.String()
		}()
	}
	if got := <-answers; !strings.Contains(got, "too many readers wait") || !strings.HasSuffix(got, "200 {\"next\":2}\n") {
		t.Errorf("the reader beyond the limit: %s", got)
	}
	resp, err := c.readOnce(ctx, 1, other, "since=3")
	noError(t, err)
	if got := resp.String(); resp.Status != http.StatusOK || !strings.Contains(got, "old-1;") ||
		!strings.Contains(got, `{"next":2,"warning":"ignored: since.`) {
		t.Errorf("another hook: %s", got)
	}
	publish(t, room, "new", 1)
	for range cap(answers) - 1 {
		if got := <-answers; !strings.Contains(got, "new-1;") {
			t.Errorf("a waiting reader: %s", got)
		}
	}
}

// Invites cannot take the space of cursors. If the bucket is full all the same, a new forwarder
// delivers and warns.
func (c *cursorWorld) testForwarderWorksWithFullBucket(t *testing.T) {
	const id = "forwarded"
	room, name := c.durableRoom(t, id), stream.Name(stream.Invites)
	seed := c.member(t, id, "reader")
	js, err := jetstream.New(c.Ops())
	noError(t, err)
	used := func() int64 {
		s, err := js.Stream(t.Context(), name)
		noError(t, err)
		return int64(s.CachedInfo().State.Bytes)
	}
	for n := range 20 { // in place of thousands of invites
		_, err := js.Publish(t.Context(), stream.Subject(stream.Invites, fmt.Sprint("fill.", n)), make([]byte, 60<<10))
		noError(t, err)
	}
	was := team.SetStreamMaxBytes(t, c.Ops(), name, used()*100/82)
	defer team.SetStreamMaxBytes(t, c.Ops(), name, was)
	for _, node := range c.Nodes() {
		cluster.WaitFor(t, time.Minute, "new invites to be refused", func() error {
			resp := c.API(node, c.Admin).Do(t, "POST", "/v1/invites", jsonObject{"role": "member"})
			if resp.Status != http.StatusForbidden || !strings.Contains(resp.String(), "the rest is for cursors") {
				return fmt.Errorf("%s", resp)
			}
			return nil
		})
	}
	first := c.start(t, seed, "room", "forward", id, "--name", "first", "--exec", "cat")
	first.waitForTexts(t, "is new")
	first.waitForTexts(t, publish(t, room, "a", 1)...)
	first.stop()
	if f := c.CLI("room", "forwarders", id, "--json").Stdout; !strings.Contains(f, `"next": 2`) ||
		strings.Contains(first.String(), "WARNING") {
		t.Errorf("beside invites at their limit: %s%s", f, first.String())
	}

	team.SetStreamMaxBytes(t, c.Ops(), name, used())
	second := c.start(t, seed, "room", "forward", id, "--name", "second", "--from", "2", "--exec", "cat")
	second.waitForTexts(t, append(publish(t, room, "b", 1), "second cannot be stored", "maximum bytes")...)
	team.SetStreamMaxBytes(t, c.Ops(), name, was)
	second.waitForTexts(t, "is stored again")
}

// A program that has opened a plain room gets confirmations once the room is durable, and so
// loses nothing when the room's leader dies.
func (c *cursorWorld) testOpenRoomGetsAcksOnceDurable(t *testing.T) {
	const id = "promoted"
	c.AddRoom(id, c.Admin, bus.RoomOptions{})
	writer := c.AddUser("promoted-writer")
	c.Join(id, writer, bus.Writer)
	room := c.OpenRoom(t, writer, id)
	publish(t, room, "plain", 1)
	c.run(t, "room", "set", id, "--durable")
	cluster.WaitFor(t, time.Minute, "a confirmation", func() error {
		seq, err := room.Publish(timeoutContext(t), "text", []byte("stored?"))
		if err == nil && seq == 0 {
			err = fmt.Errorf("the message is sent as in a plain room")
		}
		return err
	})
	if cluster.Full {
		s, err := stream.JetStream(c.serviceConn(t)).Stream(timeoutContext(t), protocol.RoomStream(id))
		noError(t, err)
		var leader int
		_, err = fmt.Sscanf(s.CachedInfo().Cluster.Leader, "n%d", &leader)
		noError(t, err)
		c.Kill(leader)
		defer c.StartNode(leader)
	}
	texts := publish(t, room, "m", 50)
	subscribe(t, c.OpenRoom(t, c.Admin, id), sdk.FromStart()).waitForTexts(t, texts...)
}
