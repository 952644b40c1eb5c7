package operate

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// TestUI uses the page of unibusctl ui in a real Chromium, as an admin and as a
// member, while a node dies and a user is revoked.
func TestUI(t *testing.T) {
	f := newFaces(t, cluster.Options{})
	for _, name := range []string{"carol", "dave", "backup", "db1", "db2", "web1", "grafana"} {
		f.cast[name] = f.RegisterViaAPI(t, name, bus.Member)
		f.Connect(t, f.cast[name], nil)
	}
	f.hers, _ = f.page(t, f.alice)
	f.serves = f.last
	f.his, _ = f.page(t, f.bob)
	for _, s := range []struct {
		name string
		test func(*faces, *testing.T)
	}{
		{"the first paint", (*faces).paint},
		{"rooms", (*faces).rooms},
		{"hooks", (*faces).hook},
		{"a shift", (*faces).shift},
		{"markup", (*faces).markup},
		{"long messages", (*faces).long},
		{"files", (*faces).files},
		{"formatting", (*faces).formatting},
		{"the keyboard alone", (*faces).keyboard},
		{"a busy room", (*faces).busy},
		{"an outage", (*faces).waiting},
		{"an incident", (*faces).incident},
		{"an account", (*faces).account},
		{"a member", (*faces).member},
		{"a refused connect", (*faces).refused},
		{"a revoke", (*faces).revoke},
		{"a dead node", (*faces).deadNode},
		{"a silent node", (*faces).silent},
		{"the end", (*faces).end},
	} {
		t.Run(s.name, func(t *testing.T) {
			f.T = t
			s.test(f, t)
		})
	}
}

// newFaces starts a cluster with an admin and a member, and a Chromium. When the test ends, no page
// must have failed, or asked anybody but its unibusctl.
func newFaces(t *testing.T, o cluster.Options) *faces {
	t.Helper()
	if !cluster.Full {
		t.Skip("UNIBUS_FULL is not set: make ui")
	}
	w := newWorld(t, o)
	w.WriteAdminSeed(w.Admin)
	w.WaitHealthy(30 * time.Second)
	f := &faces{world: w, Browser: browser.Start(t), pictures: os.Getenv("UNIBUS_PICTURES"), cast: map[string]*team.Person{}}
	f.alice, f.bob = w.RegisterViaAPI(t, "alice", bus.Admin), w.RegisterViaAPI(t, "bob", bus.Member)
	t.Cleanup(func() { f.behaved(t) })
	return f
}

func (f *faces) behaved(t *testing.T) {
	for _, fault := range f.PageErrors() {
		t.Errorf("a page has failed: %s", fault)
	}
	own := regexp.MustCompile(`^(data:|(blob:)?http://(127\.0\.0\.1|([\w-]+\.)?localhost):|file://` + regexp.QuoteMeta(f.Dir) + `)`)
	for _, url := range f.RequestedURLs() {
		if !own.MatchString(url) {
			t.Errorf("a page has asked %s", url)
		}
	}
}

// faces are the browsers of two users.
type faces struct {
	*world
	*browser.Browser
	alice, bob *team.Person
	cast       map[string]*team.Person // other connected users, by name
	hers, his  *browser.Page
	last       *os.Process // behind the newest page
	serves     *os.Process // behind hers
	pictures   string      // directory; empty: none are taken
}

var desk, phone = browser.Viewport{Width: 1400, Height: 800}, browser.Viewport{Width: 380, Height: 740}

// page runs unibusctl ui for a user, and opens the link that it prints.
func (f *faces) page(t *testing.T, p *team.Person) (*browser.Page, string) {
	t.Helper()
	return f.pageOf(t, p, p.SeedFile(t))
}

// pageOf does it with an identity in a file, beside which the page keeps what has to last.
func (f *faces) pageOf(t *testing.T, p *team.Person, seed string) (*browser.Page, string) {
	t.Helper()
	s := f.serve(t, seed)
	f.last = s.Process
	page := f.Open(s.link, desk)
	t.Cleanup(func() { f.T = t; page.Close() })
	page.WaitForText(10*time.Second, p.Name)
	if page.Eval("location.href") == s.link {
		t.Error("the secret is still in the address")
	}
	return page, s.link
}

// served is a run of unibusctl ui.
type served struct {
	*exec.Cmd
	link string
	says cluster.Buffer // in the terminal
	stop func()
}

// serve runs unibusctl ui with an identity, at most until the test ends.
func (f *faces) serve(t *testing.T, seed string, options ...string) *served {
	t.Helper()
	s := &served{Cmd: f.CLICommand(map[string]string{"UNIBUS_IDENTITY": seed}, append([]string{"ui", "--no-open"}, options...)...)}
	s.Stderr = &s.says
	s.Cancel = func() error { return s.Process.Signal(syscall.SIGINT) }
	out, err := s.StdoutPipe()
	if err == nil {
		err = s.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	s.stop = sync.OnceFunc(func() {
		_ = s.Cancel()
		_ = s.Wait()
	})
	t.Cleanup(s.stop)
	if _, err := fmt.Fscanln(out, &s.link); err != nil {
		t.Fatalf("%v: %s", err, &s.says)
	}
	return s
}

// picture takes pictures of a page with UNIBUS_PICTURES: on a desk and on a phone, light and dark.
func (f *faces) picture(p *browser.Page, name string, height int) {
	if f.pictures == "" {
		return
	}
	for size, look := range map[string]browser.Viewport{"": {Width: desk.Width, Height: height}, "-380": phone} {
		for _, colours := range []string{"", "-dark"} {
			look.Dark = colours != ""
			p.SetViewport(look)
			p.Screenshot(filepath.Join(f.pictures, "ui-"+name+size+colours+".png"))
		}
	}
	p.SetViewport(desk)
}

func at(p *browser.Page, place string) { p.Eval(fmt.Sprintf("location.hash = %q", "#/"+place)) }

// say sends a message in the room that the page shows.
func say(p *browser.Page, text string) {
	p.Click("#write")
	p.Type(text)
	p.Press("Enter")
}

// paint checks that the page appears about as fast as an empty one, and that all its
// files together are small.
func (f *faces) paint(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		_, _ = io.WriteString(w, "<!doctype html><title>empty</title><p>Nothing.")
	}))
	defer server.Close()
	empty := f.Open(server.URL, desk)
	empty.WaitForText(10*time.Second, "Nothing.")
	var nothing, ours []time.Duration
	for range 15 {
		nothing, ours = append(nothing, empty.MeasureFirstPaint()), append(ours, f.hers.MeasureFirstPaint())
	}
	slices.Sort(nothing)
	slices.Sort(ours)
	t.Logf("first paint: %s, an empty page %s", ours[7], nothing[7])
	if ours[7] > nothing[7]*3/2 {
		t.Errorf("the first paint comes after %s, that of an empty page after %s", ours, nothing)
	}
	f.hers.WaitForText(10*time.Second, "alice")
	if size, ok := f.hers.Eval("performance.getEntries().reduce((n, e) => n + (e.transferSize ?? 0), 0)").(float64); !ok || size < 10_000 || size > 200_000 {
		t.Errorf("the page has loaded %v bytes", size)
	}
}

// rooms checks, for each kind of room, that a message typed in one browser appears in
// the other. A room that was created in the page also appears for a member who was
// added there.
func (f *faces) rooms(t *testing.T) {
	for _, r := range []struct{ name, untick, tick string }{
		{"plain", "durable", ""}, {"oncall", "", ""}, {"vault", "", "encrypted"},
	} {
		f.hers.Click("#make")
		f.hers.Type(r.name)
		for _, box := range []string{r.untick, r.tick} {
			if box != "" {
				f.hers.Click("[name=" + box + "]")
			}
		}
		f.hers.Press("Enter")
		f.hers.Wait(15*time.Second, fmt.Sprintf("location.hash === '#/rooms/%s' && !document.querySelector('dialog[open]') && !!document.querySelector('#write')", r.name))
		f.hers.Click("#add")
		f.hers.Type("bob")
		f.hers.Press("Enter")
		f.hers.Wait(15*time.Second, "!document.querySelector('dialog[open]') && document.querySelector('#about').innerText.includes('bob')")
		f.his.WaitForText(15*time.Second, r.name)
		at(f.his, "rooms/"+r.name)
		f.his.Wait(15*time.Second, "!!document.querySelector('#write') && !!document.querySelector('#note')?.textContent")
		say(f.hers, "Can you hear me in "+r.name+"?")
		f.his.Wait(15*time.Second, fmt.Sprintf("document.querySelector('#said').innerText.includes('Can you hear me in %s?')", r.name))
		say(f.his, "I can.")
		f.hers.Wait(15*time.Second, "document.querySelector('#said').innerText.includes('I can.')")
	}
	// Messages that arrive while she looks at another room are unread until she opens
	// theirs.
	at(f.his, "rooms/oncall")
	f.his.Wait(10*time.Second, "document.querySelector('#title h1')?.textContent === 'oncall' && !!document.querySelector('#write')")
	say(f.his, "Disk of db1 is 91 % full.")
	f.hers.Wait(10*time.Second, "!!document.querySelector('#list .count')")
	at(f.hers, "rooms/oncall")
	f.hers.WaitForText(10*time.Second, "New since")
	f.hers.Wait(10*time.Second, "!document.querySelector('#list .count')")
	// A message that she deletes leaves his screen.
	say(f.hers, "hunter2")
	f.his.Wait(10*time.Second, "document.querySelector('#said').innerText.includes('hunter2')")
	hers := map[string]string{"UNIBUS_IDENTITY": f.alice.SeedFile(t)}
	var newest struct{ Seq uint64 }
	if r := f.CLIEnvironment(hers, nil, "room", "history", "oncall", "--limit", "1", "--json"); json.Unmarshal([]byte(r.Stdout), &newest) != nil {
		t.Fatalf("%+v", r)
	}
	if r := f.CLIEnvironment(hers, nil, "room", "hide", "oncall", fmt.Sprint(newest.Seq), "--yes"); r.Code != 0 {
		t.Fatalf("%+v", r)
	}
	f.his.Wait(10*time.Second, "!document.querySelector('#said').innerText.includes('hunter2')")
}

// hook checks that a program can send a message with the line that the page shows,
// until the page revokes the hook.
func (f *faces) hook(t *testing.T) {
	f.hers.Click("#new-hook")
	f.hers.Type("backup")
	f.hers.Press("Enter")
	f.hers.WaitForText(15*time.Second, "This is shown only now")
	line := fmt.Sprint(f.hers.Eval("document.querySelector('dialog .cmd code').textContent"))
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", line).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v %s", line, err, out)
	}
	f.hers.Press("Enter")
	f.hers.Wait(15*time.Second, "document.querySelector('#said').innerText.includes('it works')")
	change := func(how string) {
		t.Helper()
		f.hers.Click("#hook-backup")
		f.hers.Eval(fmt.Sprintf("document.querySelector('dialog [name=what]').value = %q", how))
		f.hers.Click("dialog .main")
	}
	change("renew")
	f.hers.WaitForText(15*time.Second, "This is shown only now")
	if again := fmt.Sprint(f.hers.Eval("document.querySelector('dialog .cmd code').textContent")); again == line || !strings.Contains(again, "curl ") {
		t.Errorf("renewed, it speaks by %s", again)
	}
	f.hers.Press("Enter")
	change("unhook")
	f.hers.Wait(15*time.Second, "!document.querySelector('dialog[open]') && !document.querySelector('#hook-backup')")
	if out, _ := exec.CommandContext(t.Context(), "sh", "-c", line).CombinedOutput(); !strings.Contains(string(out), "404") {
		t.Errorf("when it has ended, the hook still gets %s", out)
	}
}

// shift checks that both pages show the end of a shift, and that the user then loses
// the room.
func (f *faces) shift(t *testing.T) {
	f.hers.Click("#add")
	f.hers.Type("carol")
	f.hers.Eval("document.querySelector('dialog [name=for]').value = '8'")
	f.hers.Press("Enter")
	f.hers.Wait(15*time.Second, "!document.querySelector('dialog[open]') && /carol\\s*writer until/.test(document.querySelector('#about').innerText)")
	f.hers.WaitForText(time.Second, "carol is a member until")
	f.hers.Click("#in-" + f.cast["carol"].Key().NKey()) // another role keeps the end
	f.hers.Eval("document.querySelector('dialog [name=role]').value = 'reader'")
	f.hers.Click("dialog .main")
	f.hers.Wait(15*time.Second, "!document.querySelector('dialog[open]') && /carol\\s*reader until/.test(document.querySelector('#about').innerText)")
	f.AddRoom("night", f.alice, bus.RoomOptions{Durable: true})
	end := time.Now().Add(6 * time.Second).UTC()
	f.MustAdminRequest(t, "PUT", "/v1/rooms/night/members/"+f.bob.Key().NKey(), dict{"role": bus.Writer, "expires_at": end})
	f.his.WaitForText(5*time.Second, "night")
	at(f.his, "rooms/night")
	f.his.Wait(5*time.Second, "!!document.querySelector('#write')")
	f.his.Wait(20*time.Second, "!document.querySelector('#write') && !document.querySelector('#list').innerText.includes('night')")
	if early := time.Until(end); early > 0 {
		t.Errorf("the shift has ended %s early", early)
	}
	at(f.his, "rooms/oncall")
}

// markup checks that the page shows markup as text everywhere, and control characters
// as symbols.
func (f *faces) markup(t *testing.T) {
	text := `<img src=x onerror="document.title='gone'"><script>1</script>` // as long as the name of a program may be
	shown := func(p *browser.Page, where string) {
		t.Helper()
		p.Wait(15*time.Second, fmt.Sprintf("document.querySelector(%q)?.innerText.includes(%q)", where, text))
		if p.Eval("document.querySelectorAll('main img, main script').length") != 0.0 || p.Eval("document.title") == "gone" {
			t.Errorf("what somebody wrote has become a part of the page in %s", where)
		}
	}
	say(f.his, text)
	shown(f.hers, "#said")
	conn := f.Connect(t, f.bob, func(c *sdk.DialConfig) { c.Name = text })
	defer conn.Close()
	for _, said := range [][2]string{{"file", text}, {"text", "invoice\u202efdp.exe \x1b]0;gone\a"}} {
		if err := conn.Publish(t.Context(), "oncall", said[0], []byte(said[1])); err != nil {
			t.Fatal(err)
		}
	}
	f.hers.WaitForText(10*time.Second, "invoice\ufffdfdp.exe \ufffd]0;gone\ufffd")
	f.hers.Wait(15*time.Second, fmt.Sprintf("[...document.querySelectorAll('#said article')].filter(a => a.innerText.includes(%q)).length == 2", text)) // also as the name of a file
	shown(f.hers, "#said")
	f.MustAdminRequest(t, "PATCH", "/v1/rooms/oncall", dict{"description": text})
	shown(f.hers, "#title")
	f.MustAdminRequest(t, "PATCH", "/v1/rooms/oncall", dict{"description": ""})
	at(f.hers, "people/bob")
	shown(f.hers, "#person")
	at(f.hers, "rooms/oncall")
	f.his.Eval(chosen(text, "x"))
	shown(f.his, "#own")
	f.his.Eval("document.querySelector('#own .name').value = 'Störung (2).txt'") // the way out of a refused name
	f.his.Click("#own .name + button")
	f.hers.Wait(20*time.Second, "document.querySelector('#said').innerText.includes('Störung (2).txt')")
	if refused := f.hers.Eval("(() => { try { document.createElement('p').innerHTML = '<b>x</b>'; return false } catch { return true } })()"); refused != true {
		t.Error("the browser makes markup of a string")
	}
}

// long checks that many lines take little time: only the beginning of a long message is laid
// out until somebody wants all of it.
func (f *faces) long(t *testing.T) {
	f.AddRoom("dumps", f.alice, bus.RoomOptions{Durable: true})
	line := encoded(dict{"room": "dumps", "text": strings.Repeat("x\n", 8100)}) + "\n"
	if r := f.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": f.alice.SeedFile(t)}, strings.NewReader(strings.Repeat(line, 60)), "room", "pipe", "--json", "dumps"); r.Code != 0 {
		t.Fatalf("%+v", r)
	}
	f.hers.Wait(15*time.Second, "document.querySelector('#list').innerText.includes('dumps')")
	at(f.hers, "rooms/dumps")
	f.hers.Wait(20*time.Second, "document.querySelectorAll('#said article').length >= 60")
	ms, ok := f.hers.Eval(`(() => {
		const box = document.querySelector("#said"), began = performance.now();
		for (const width of ["90%", ""]) { box.style.width = width; box.scrollHeight; }
		return performance.now() - began;
	})()`).(float64)
	if !ok || ms > 1000 {
		t.Errorf("60 long messages are laid out in %v ms", ms)
	}
	f.hers.Click("#said article button.all")
	f.hers.Wait(10*time.Second, "document.querySelector('#said article p').textContent.length > 16000")
	at(f.hers, "rooms/%") // typed by hand
	f.hers.WaitForText(10*time.Second, "You are not in this room.")
	at(f.hers, "rooms/oncall")
}

func encoded(v dict) string {
	data, _ := json.Marshal(v) // text and numbers
	return string(data)
}

// chosen does what the browser does after a user has chosen a file.
func chosen(name, content string) string {
	return fmt.Sprintf(`(() => { const d = new DataTransfer(); d.items.add(new File([%q], %q)); const i = document.querySelector("#pick"); i.files = d.files; i.dispatchEvent(new Event("change")); })()`, content, name)
}

// files checks that a file stored in one browser is the same when the other one
// downloads it.
func (f *faces) files(t *testing.T) {
	f.his.Eval(chosen("db1-largest.txt", strings.Repeat("a line\n", 10000)))
	f.hers.Wait(20*time.Second, "document.querySelector('#said').innerText.includes('db1-largest.txt')")
	down := t.TempDir()
	f.hers.SetDownloadDir(down)
	f.hers.Eval("[...document.querySelectorAll('#said .file button')].at(-1).click()")
	cluster.WaitFor(t, 20*time.Second, "the file", func() error {
		data, err := os.ReadFile(filepath.Join(down, "db1-largest.txt"))
		if err == nil && string(data) != strings.Repeat("a line\n", 10000) {
			return fmt.Errorf("%d bytes", len(data))
		}
		return err
	})
}

// tab moves the keyboard focus to an element, and checks that the focus is visible.
func tab(t *testing.T, p *browser.Page, css string) {
	t.Helper()
	for range 80 {
		p.Press("Tab")
		if p.Eval(fmt.Sprintf("document.activeElement.matches(%q)", css)) != true {
			continue
		}
		if p.Eval("(e => [e, e.parentElement, e.closest('tr')].some(e => e && getComputedStyle(e).outlineStyle !== 'none'))(document.activeElement)") != true {
			t.Errorf("nothing shows that the keyboard is at %s", css)
		}
		return
	}
	t.Fatalf("Tab does not lead to %s", css)
}

// keyboard checks that a user can reach and do everything without a mouse.
func (f *faces) keyboard(t *testing.T) {
	p := f.hers
	p.Eval("document.activeElement.blur()")
	p.Press("/")
	p.Type("vau")
	p.Press("Enter")
	p.Wait(5*time.Second, "document.querySelector('#title h1')?.textContent.startsWith('vault') && !!document.querySelector('#write')")
	p.Press("w")
	p.Wait(5*time.Second, "document.activeElement.id === 'write'")
	p.Type("Typed without a mouse.")
	p.Press("Enter")
	p.Wait(10*time.Second, "document.querySelector('#said').innerText.includes('Typed without a mouse.')")
	p.Press("Escape")
	tab(t, p, "#make")
	p.Press("Enter")
	p.Type("keys")
	p.Press("Enter")
	p.Wait(15*time.Second, "location.hash === '#/rooms/keys' && !document.querySelector('dialog[open]') && !!document.querySelector('#add')")
	tab(t, p, "#add")
	p.Press("Enter")
	p.Type("bob")
	p.Press("Enter")
	p.Wait(15*time.Second, "!document.querySelector('dialog[open]') && document.querySelector('#about').innerText.includes('bob')")
	p.Press("3")
	p.WaitForText(10*time.Second, "active users")
	p.Press("j", "Enter")
	p.Wait(10*time.Second, "!!document.querySelector('#person dl')")
	p.Press("/")
	p.Type("grafana")
	p.Press("Enter")
	for _, act := range []struct{ button, says string }{{"#suspend", "grafana is suspended."}, {"#resume", "grafana is active again."}} {
		p.Wait(10*time.Second, fmt.Sprintf("!!document.querySelector(%q)", act.button))
		tab(t, p, act.button)
		p.Press("Enter")
		p.WaitForText(15*time.Second, act.says)
		tab(t, p, "#back")
		p.Press("Enter")
	}
	p.Press("4")
	p.WaitForText(10*time.Second, "alice suspended grafana")
	p.Press("1")
	p.Wait(10*time.Second, "!!document.querySelector('#said')")
	p.Press("?")
	p.Wait(5*time.Second, "!!document.querySelector('dialog[open]')")
	p.Press("Escape")
	at(p, "cluster")
	p.WaitForText(10*time.Second, "All 3 nodes are healthy.")
	p.Eval("document.querySelector('.skip').focus()")
	p.Press("Enter")
	p.Wait(5*time.Second, "document.activeElement.id === 'main' && location.hash === '#/cluster'")
}

// busy checks that the page shows the newest of many messages, and removes old ones.
func (f *faces) busy(t *testing.T) {
	at(f.hers, "rooms/plain")
	f.hers.Wait(10*time.Second, "document.querySelector('#title h1')?.textContent === 'plain'")
	conn := f.Connect(t, f.bob, nil)
	defer conn.Close()
	var heap [2]int
	for round := range heap {
		for n := range 1000 {
			if err := conn.Publish(t.Context(), "plain", "text", fmt.Appendf(nil, "message %d of round %d %01000d", n, round, n)); err != nil {
				t.Fatal(err)
			}
		}
		f.hers.WaitForText(60*time.Second, fmt.Sprintf("message 999 of round %d", round))
		heap[round] = f.hers.HeapBytes()
	}
	memory, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", f.serves.Pid))
	if err != nil {
		t.Fatal(err)
	}
	var all, resident int
	if _, err := fmt.Sscan(string(memory), &all, &resident); err != nil {
		t.Fatal(err)
	}
	resident *= os.Getpagesize()
	t.Logf("after 1,000 messages the page holds %d KB, after 2,000 %d KB, and its unibusctl %d MB", heap[0]>>10, heap[1]>>10, resident>>20)
	if heap[1] > heap[0]+512<<10 || resident > 128<<20 {
		t.Error("memory grows with what is said")
	}
	if n, ok := f.hers.Eval("document.querySelectorAll('#said article').length").(float64); !ok || n > 700 {
		t.Errorf("the page holds %v messages", n)
	}
	at(f.hers, "rooms/oncall")
}

// waiting checks that messages that cannot be sent yet stay visible, also after a
// visit to another room. They must not use up the browser's connections.
func (f *faces) waiting(t *testing.T) {
	f.his.Eval(`(() => { const send = fetch; window.asked = 0; window.fetch = (to, how) => to === "/do/say" ? (asked++, new Promise(go => { window.online = () => { window.fetch = send; go(send(to, how)); }; })) : send(to, how); })()`)
	at(f.his, "rooms/oncall")
	f.his.Wait(10*time.Second, "document.querySelector('#title h1')?.textContent === 'oncall' && !!document.querySelector('#write')")
	for n := range 8 {
		say(f.his, fmt.Sprintf("%d of 8 in an outage", n+1))
	}
	at(f.his, "rooms/plain")
	f.his.Wait(10*time.Second, "document.querySelector('#title h1')?.textContent === 'plain'")
	at(f.his, "rooms/oncall")
	f.his.Wait(10*time.Second, "document.querySelectorAll('#own article').length === 8")
	if asked := f.his.Eval("asked"); asked != 1.0 {
		t.Errorf("%v messages are under way at once", asked)
	}
	f.his.Eval("online()")
	f.his.Wait(20*time.Second, "!document.querySelector('#own article') && document.querySelector('#said').innerText.includes('8 of 8 in an outage')")
}

// incident fills a room with messages from people and programs, and takes its picture.
func (f *faces) incident(t *testing.T) {
	f.AddRoom("db", f.alice, bus.RoomOptions{Durable: true, Description: "the databases, and who looks after them"})
	said := func(who, topic, text string) {
		t.Helper()
		p := f.cast[who]
		f.Join("db", p, bus.Writer)
		conn := f.Connect(t, p, nil)
		room, err := conn.Room(t.Context(), "db")
		if err == nil {
			_, err = room.Publish(t.Context(), topic, []byte(text))
		}
		if err != nil {
			t.Fatal(err)
		}
		conn.Close()
	}
	said("backup", "text", "Backup of db1 has begun, a bit late.")
	said("backup", "text", "Done: 42 GB in 12 min.")
	at(f.hers, "rooms/db")
	f.hers.WaitForText(15*time.Second, "42 GB")
	at(f.hers, "people")
	f.hers.WaitForText(10*time.Second, "active users")
	var hook bus.HookCreated
	f.API(1, f.alice).Want(t, http.StatusCreated, "POST", "/v1/rooms/db/hooks", dict{"name": "alertmanager"}).Decode(t, &hook)
	began := time.Now().Add(-7 * time.Minute).UTC()
	alert := func(status, summary string, end time.Time) {
		t.Helper()
		labels := dict{"alertname": "DiskWillFill", "host": "db1", "path": "/var/lib/pg"}
		one := dict{"status": status, "labels": labels, "annotations": dict{"summary": summary}, "startsAt": began, "endsAt": end, "fingerprint": "a1"}
		cluster.WaitFor(t, 10*time.Second, "an alert to be taken", func() error { // a sender repeats it after 503
			r, err := f.API(1, nil).Send(t.Context(), team.Request{
				Method: "POST", Path: "/hooks", Body: []byte(encoded(dict{"version": "4", "groupKey": "{}", "status": status, "alerts": []dict{one}})),
				Header: http.Header{"Authorization": {"Bearer " + hook.Secret}},
			})
			if err == nil && r.Status != http.StatusOK {
				err = fmt.Errorf("%s", r)
			}
			return err
		})
	}
	alert("firing", "Disk of db1 is 91 % full", time.Time{})
	said("carol", "text", "I see it. The archive of the write-ahead log is not being emptied since the backup.")
	said("dave", "text", "Mine. The backup holds a slot that it should have dropped.\nI drop it now.")
	alert("resolved", "Disk of db1 is 64 % full", time.Now().UTC())
	at(f.hers, "rooms/db")
	f.hers.Wait(15*time.Second, "/Was firing\\s*Disk of db1 is 91 %[^]*Resolved\\s*Disk of db1 is 64 %[^]*after\\s*7 min/.test(document.querySelector('#said').innerText) && !document.querySelector('#said .alert.bad')")
	f.hers.WaitForText(15*time.Second, "New since")
	f.picture(f.hers, "incident", 700)
}

// account checks that an admin sees who came by a company account, and from which groups.
func (f *faces) account(t *testing.T) {
	f.AddRoom("for-accounts", f.alice, bus.RoomOptions{})
	f.signIn(t, team.NewPerson(t, "ida"), "for-accounts")
	at(f.hers, "people")
	f.hers.WaitForText(20*time.Second, "SSO groups: oncall")
}

// member checks the page of a user who is not an admin: it shows their rooms and
// rights, and offers only what they may do.
func (f *faces) member(t *testing.T) {
	at(f.his, "people")
	f.his.Wait(10*time.Second, `[...document.querySelectorAll("#users tbody tr")].some(r => /^vault\s+writer\s+alice/.test(r.innerText))`)
	if places := f.his.Eval("[...document.querySelectorAll('#nav a')].map(a => a.getAttribute('href')).join(' ')"); places != "#/rooms #/cluster #/people" {
		t.Errorf("a member can go to %v", places)
	}
	if last := fmt.Sprint(f.his.Eval("[...document.querySelectorAll('#person .cmd code')].at(-1).textContent")); !strings.Contains(last, " && mv bob-new.nk /") {
		t.Errorf("a new key is put in use by %s", last)
	}
	at(f.his, "happened")
	f.his.Wait(10*time.Second, "location.hash.startsWith('#/rooms')")
	for what, about := range map[string]dict{"revoke": {"user": f.cast["carol"].Key().NKey()}, "invite": {"role": "admin"}, "verify": {}, "hide": {"room": "oncall", "seq": 1}} {
		if code := f.his.Eval(fmt.Sprintf(`import("/call.js").then(c => c.act(%q, %s)).then(() => "done", fault => fault.code)`, what, encoded(about))); code != string(bus.Forbidden) {
			t.Errorf("a member tries %s: %v", what, code)
		}
	}
	at(f.his, "rooms/oncall")
}

// refused checks that three clicks lead to the reason why a user could not connect.
func (f *faces) refused(t *testing.T) {
	ci := f.RegisterViaAPI(t, "deploy", bus.Member)
	f.MustAdminRequest(t, "POST", "/v1/users/deploy/suspend", nil)
	if v, err := f.TryLogin(1, ci); v != team.LoginDenied {
		t.Fatalf("somebody who is suspended is %s: %v", v, err)
	}
	f.hers.Click("#nav a[href='#/happened']")
	f.hers.WaitForText(15*time.Second, "deploy was denied access")
	f.hers.Click("#kind-no")
	f.hers.Click(".ev.no summary")
	f.hers.WaitForText(5*time.Second, "they are suspended")
	f.hers.WaitForText(5*time.Second, "unibusctl user resume deploy")
	f.hers.SetViewport(browser.Viewport{Width: 380, Height: 800})
	f.hers.Wait(5*time.Second, "[...document.querySelectorAll('#filter input, #filter select')].every(e => e.getBoundingClientRect().width > 60 && e.getBoundingClientRect().right <= 380)")
	f.hers.SetViewport(desk)
}

// asks lets her begin to revoke a user. The page then asks, and Enter alone means no.
func (f *faces) asks(handle string) {
	at(f.hers, "people/"+handle)
	f.hers.Click("#revoke")
	f.hers.Wait(5*time.Second, "document.activeElement.textContent === 'Keep'")
}

// revoke checks that the page shows the proof, and that the other page learns of the
// revoke. If the user got a new key meanwhile, repeating the revoke must not end that
// one.
func (f *faces) revoke(t *testing.T) {
	frank := f.RegisterViaAPI(t, "frank", bus.Member)
	his, _ := f.page(t, frank)
	f.MustAdminRequest(t, "POST", "/v1/rooms", dict{"room": "franks", "durable": true, "owner": "frank"})
	f.API(1, frank).Want(t, http.StatusCreated, "POST", "/v1/rooms/franks/hooks", dict{"name": "cron"})
	f.hers.Eval("(() => { const send = fetch; window.sent = ''; window.fetch = (to, how) => { sent += how?.body ?? ''; return send(to, how); }; })()")
	f.asks("frank")
	f.hers.Press("Shift+Tab", "Enter")
	f.hers.WaitForText(15*time.Second, "Confirmed on all nodes")
	f.picture(f.hers, "revoke", 800)
	f.hers.WaitForText(time.Second, "unibusctl hook renew franks cron")
	if sent := fmt.Sprint(f.hers.Eval("sent")); !strings.Contains(sent, fmt.Sprintf(`{"user":%q}`, frank.Key().NKey())) {
		t.Errorf("the page has sent %s", sent)
	}
	his.WaitForText(15*time.Second, "Your access is revoked.")
	f.hers.Click("#back")
}

// silent checks a revoke while a node has just died: the page shows the answers of the
// others, and the complete proof when the node is back.
func (f *faces) silent(t *testing.T) {
	f.RegisterViaAPI(t, "heidi", bus.Member)
	f.asks("heidi")
	f.Kill(2) // who has a lease there might decide for some more seconds
	f.hers.Press("Shift+Tab", "Enter")
	f.hers.Wait(10*time.Second, "document.querySelector('#acts h2')?.textContent === 'Revoking heidi' && [...document.querySelectorAll('.proof .node')].map(n => n.dataset.is).join() === 'done,down,done'")
	f.hers.WaitForText(30*time.Second, "heidi is revoked, but n2 is unreachable.")
	f.StartNode(2)
	f.hers.WaitForText(60*time.Second, "Confirmed on all nodes")
}

// deadNode checks that the drawing shows a dead node within 3 s, with the command that
// starts it.
func (f *faces) deadNode(t *testing.T) {
	at(f.hers, "cluster")
	f.hers.WaitForText(60*time.Second, "All 3 nodes are healthy.")
	f.hers.Wait(10*time.Second, "document.querySelectorAll('.on li').length > 7")
	f.Kill(2)
	took := f.hers.WaitForText(3*time.Second, "n2 is down. The cluster is still available.")
	f.hers.WaitForText(time.Second, "make up")
	f.hers.Wait(time.Second, "document.querySelector('#node-n2').dataset.is === 'down'")
	t.Logf("shown after %s", took.Round(time.Millisecond))
	f.hers.Wait(15*time.Second, "!!document.querySelector('.on .moved')")
	f.picture(f.hers, "cluster", 510)
	f.StartNode(2)
	f.hers.WaitForText(60*time.Second, "All 3 nodes are healthy.")
}

// end checks that a page says when its unibusctl has ended, and sends nothing that is
// typed afterwards to another process at the same port.
func (f *faces) end(t *testing.T) {
	grace := f.RegisterViaAPI(t, "grace", bus.Member)
	f.Join("oncall", grace, bus.Writer)
	hangup := syscall.SIGHUP
	if signal.Ignored(hangup) { // nohup makes this test and its children ignore SIGHUP
		hangup = syscall.SIGINT
	}
	for _, how := range []syscall.Signal{hangup, syscall.SIGKILL} {
		page, link := f.page(t, grace)
		at(page, "rooms/oncall")
		page.Wait(10*time.Second, "!!document.querySelector('#write')")
		if err := f.last.Signal(how); err != nil {
			t.Fatal(err)
		}
		var next net.Listener
		cluster.WaitFor(t, 5*time.Second, "the port", func() (err error) {
			next, err = new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1"+strings.Trim(link[strings.LastIndex(link, ":"):strings.Index(link, "#")], "/"))
			return err
		})
		heard := make(chan string, 100)
		stranger := &http.Server{ReadHeaderTimeout: time.Second, Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			heard <- r.URL.Path + " " + string(body)
		})}
		go func() { _ = stranger.Serve(next) }()
		t.Cleanup(func() { _ = stranger.Close() })
		say(page, "between us")
		page.WaitForText(8*time.Second, "unibusctl ui has ended.")
		say(page, "still between us")
		page.Wait(5*time.Second, "document.querySelectorAll('#own .fault').length === 2") // so both attempts are over
		for len(heard) > 0 {
			if got := <-heard; strings.Contains(got, "between us") {
				t.Errorf("after %v somebody else hears %s", how, got)
			}
		}
	}
}
