package ui

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestUI uses the page of unibusctl ui in a real Chromium, as an admin and as a
// member, while a node dies and a user is revoked.
func TestUI(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{})
	for _, name := range []string{"carol", "dave", "backup", "db1", "db2", "web1", "grafana"} {
		f.users[name] = f.RegisterViaAPI(t, name, bus.Member)
		f.Connect(t, f.users[name], nil)
	}
	f.alicePage, _ = f.page(t, f.alice)
	f.aliceProcess = f.lastProcess
	f.alicePage.Wait(10*time.Second, `location.hash === "#/cluster"`) // an admin lands on the overview
	browser.Navigate(f.alicePage, "rooms")
	f.bobPage, _ = f.page(t, f.bob)
	for _, s := range []struct {
		name string
		test func(*uiSuite, *testing.T)
	}{
		{"the size", (*uiSuite).checkSize},
		{"rooms", (*uiSuite).checkRooms},
		{"hooks", (*uiSuite).checkHook},
		{"a shift", (*uiSuite).checkTemporaryMembership},
		{"markup", (*uiSuite).checkMarkupEscaped},
		{"long messages", (*uiSuite).checkLongMessage},
		{"files", (*uiSuite).checkFiles},
		{"formatting", (*uiSuite).checkFormatting},
		{"the keyboard alone", (*uiSuite).checkKeyboard},
		{"a busy room", (*uiSuite).checkBusyRoom},
		{"an outage", (*uiSuite).checkUnsentMessages},
		{"an incident", (*uiSuite).screenshotIncident},
		{"an account", (*uiSuite).checkSSOUser},
		{"a member", (*uiSuite).checkMemberView},
		{"a refused connect", (*uiSuite).checkDenialReason},
		{"a revoke", (*uiSuite).checkRevoke},
		{"a dead node", (*uiSuite).checkDeadNode},
		{"a silent node", (*uiSuite).checkRevokeWithDeadNode},
		{"the end", (*uiSuite).checkServerExit},
	} {
		t.Run(s.name, func(t *testing.T) {
			f.Browser.T = t
			s.test(f, t)
		})
	}
}

// newUISuite starts a cluster with an admin and a member, and a Chromium. When the test ends, no page
// must have failed, or asked anybody but its unibusctl.
func newUISuite(t testing.TB, o cluster.Options) *uiSuite {
	t.Helper()
	w := team.Start(t, o)
	w.WriteAdminSeed(w.Admin)
	w.WaitHealthy(30 * time.Second)
	f := &uiSuite{World: w, Browser: browser.Start(t), pictures: os.Getenv("UNIBUS_PICTURES"), users: map[string]*team.Person{}}
	f.alice, f.bob = w.RegisterViaAPI(t, "alice", bus.Admin), w.RegisterViaAPI(t, "bob", bus.Member)
	t.Cleanup(func() { f.checkNoPageErrors(t) })
	return f
}

func (u *uiSuite) checkNoPageErrors(t testing.TB) {
	for _, fault := range u.PageErrors() {
		t.Errorf("a page has failed: %s", fault)
	}
	own := regexp.MustCompile(`^(data:|(blob:)?http://(127\.0\.0\.1|([\w-]+\.)?localhost):|file://` + regexp.QuoteMeta(u.Dir) + `)`)
	for _, url := range u.RequestedURLs() {
		if !own.MatchString(url) {
			t.Errorf("a page has asked %s", url)
		}
	}
}

// uiSuite are the browsers of two users.
type uiSuite struct {
	*team.World
	*browser.Browser
	alice, bob         *team.Person
	users              map[string]*team.Person // other connected users, by name
	alicePage, bobPage *browser.Page
	lastProcess        *os.Process // unibusctl of the newest page
	aliceProcess       *os.Process // unibusctl of alicePage
	pictures           string      // directory; empty: none are taken
}

// page runs unibusctl ui for a user, and opens the link that it prints.
func (u *uiSuite) page(t testing.TB, p *team.Person) (*browser.Page, string) {
	t.Helper()
	return u.pageOf(t, p, p.SeedFile(t))
}

// pageOf does it with an identity in a file, beside which the page keeps what has to last.
func (u *uiSuite) pageOf(t testing.TB, p *team.Person, seed string) (*browser.Page, string) {
	t.Helper()
	s := browser.ServeUI(t, u.Cluster, seed)
	u.lastProcess = s.Process
	return s.Open(t, u.Browser, p.Name), s.Link
}

// screenshot takes pictures of a page with UNIBUS_PICTURES: on a desk and on a phone, light and dark.
func (u *uiSuite) screenshot(p *browser.Page, name string, height int) {
	if u.pictures == "" {
		return
	}
	for size, look := range map[string]browser.Viewport{"": {Width: browser.Desk.Width, Height: height}, "-380": browser.Phone} {
		for _, colours := range []string{"", "-dark"} {
			look.Dark = colours != ""
			p.SetViewport(look)
			p.Screenshot(filepath.Join(u.pictures, "ui-"+name+size+colours+".png"))
		}
	}
	p.SetViewport(browser.Desk)
}

// sendMessage sends a message in the room that the page shows.
func sendMessage(p *browser.Page, text string) {
	p.Click("#write")
	p.Type(text)
	p.Press("Enter")
}

// checkSize checks how much the page loads. BenchmarkUI measures how soon it is drawn.
func (u *uiSuite) checkSize(t *testing.T) {
	t.Logf("first paint: %s", u.alicePage.MeasureFirstPaint()) // which loads it anew
	u.alicePage.WaitForText(10*time.Second, "alice")
	if size, ok := u.alicePage.Eval("performance.getEntries().reduce((n, e) => n + (e.transferSize ?? 0), 0)").(float64); !ok || size < 10_000 || size > 200_000 {
		t.Errorf("the page has loaded %v bytes", size)
	}
}

// checkRooms checks, for each kind of room, that a message typed in one browser appears in
// the other. A room that was created in the page also appears for a member who was
// added there.
func (u *uiSuite) checkRooms(t *testing.T) {
	for _, r := range []struct{ name, untick, tick string }{
		{"plain", "durable", ""}, {"oncall", "", ""}, {"vault", "", "encrypted"},
	} {
		u.alicePage.Click("#make")
		u.alicePage.Type(r.name)
		for _, box := range []string{r.untick, r.tick} {
			if box != "" {
				u.alicePage.Click("[name=" + box + "]")
			}
		}
		u.alicePage.Press("Enter")
		u.alicePage.Wait(15*time.Second, fmt.Sprintf("location.hash === '#/rooms/%s' && !document.querySelector('dialog[open]') && !!document.querySelector('#write')", r.name))
		u.alicePage.Click("#add")
		u.alicePage.Type("bob")
		u.alicePage.Press("Enter")
		u.alicePage.Wait(15*time.Second, "!document.querySelector('dialog[open]') && document.querySelector('#about').innerText.includes('bob')")
		u.bobPage.WaitForText(15*time.Second, r.name)
		browser.Navigate(u.bobPage, "rooms/"+r.name)
		u.bobPage.Wait(15*time.Second, "!!document.querySelector('#write') && !!document.querySelector('#note')?.textContent")
		sendMessage(u.alicePage, "Can you hear me in "+r.name+"?")
		u.bobPage.Wait(15*time.Second, fmt.Sprintf("document.querySelector('#said').innerText.includes('Can you hear me in %s?')", r.name))
		sendMessage(u.bobPage, "I can.")
		u.alicePage.Wait(15*time.Second, "document.querySelector('#said').innerText.includes('I can.')")
	}
	// Messages that arrive while she looks at another room are unread until she opens
	// theirs.
	browser.Navigate(u.bobPage, "rooms/oncall")
	u.bobPage.Wait(10*time.Second, "document.querySelector('#title h1')?.textContent === 'oncall' && !!document.querySelector('#write')")
	sendMessage(u.bobPage, "Disk of db1 is 91 % full.")
	u.alicePage.Wait(10*time.Second, "!!document.querySelector('#list .count')")
	browser.Navigate(u.alicePage, "rooms/oncall")
	u.alicePage.WaitForText(10*time.Second, "New since")
	u.alicePage.Wait(10*time.Second, "!document.querySelector('#list .count')")
	// A message that she deletes leaves his screen.
	sendMessage(u.alicePage, "hunter2")
	u.bobPage.Wait(10*time.Second, "document.querySelector('#said').innerText.includes('hunter2')")
	hers := map[string]string{"UNIBUS_IDENTITY": u.alice.SeedFile(t)}
	var newest struct{ Seq uint64 }
	if r := u.CLIEnvironment(hers, nil, "room", "history", "oncall", "--limit", "1", "--json"); json.Unmarshal([]byte(r.Stdout), &newest) != nil {
		t.Fatalf("%+v", r)
	}
	if r := u.CLIEnvironment(hers, nil, "room", "delete-message", "oncall", fmt.Sprint(newest.Seq), "--yes"); r.Code != 0 {
		t.Fatalf("%+v", r)
	}
	u.bobPage.Wait(10*time.Second, "!document.querySelector('#said').innerText.includes('hunter2')")
}

// checkHook checks that a program can send a message with the line that the page shows,
// until the page revokes the hook.
func (u *uiSuite) checkHook(t *testing.T) {
	u.alicePage.Click("#new-hook")
	u.alicePage.Type("backup")
	u.alicePage.Press("Enter")
	u.alicePage.WaitForText(15*time.Second, "This is shown only now")
	line := fmt.Sprint(u.alicePage.Eval("document.querySelector('dialog .cmd code').textContent"))
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", line).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v %s", line, err, out)
	}
	u.alicePage.Press("Enter")
	u.alicePage.Wait(15*time.Second, "document.querySelector('#said').innerText.includes('it works')")
	change := func(how string) {
		t.Helper()
		u.alicePage.Click("#hook-backup")
		u.alicePage.Eval(fmt.Sprintf("document.querySelector('dialog [name=what]').value = %q", how))
		u.alicePage.Click("dialog .main")
	}
	change("renew")
	u.alicePage.WaitForText(15*time.Second, "This is shown only now")
	if again := fmt.Sprint(u.alicePage.Eval("document.querySelector('dialog .cmd code').textContent")); again == line || !strings.Contains(again, "curl ") {
		t.Errorf("renewed, it speaks by %s", again)
	}
	u.alicePage.Press("Enter")
	change("unhook")
	u.alicePage.Wait(15*time.Second, "!document.querySelector('dialog[open]') && !document.querySelector('#hook-backup')")
	if out, _ := exec.CommandContext(t.Context(), "sh", "-c", line).CombinedOutput(); !strings.Contains(string(out), "404") {
		t.Errorf("when it has ended, the hook still gets %s", out)
	}
}

// checkTemporaryMembership checks that both pages show when a temporary membership expires, and that the user then loses the room.
func (u *uiSuite) checkTemporaryMembership(t *testing.T) {
	u.alicePage.Click("#add")
	u.alicePage.Type("carol")
	u.alicePage.Eval("document.querySelector('dialog [name=for]').value = '8'")
	u.alicePage.Press("Enter")
	u.alicePage.Wait(15*time.Second, "!document.querySelector('dialog[open]') && /carol\\s*writer until/.test(document.querySelector('#about').innerText)")
	u.alicePage.WaitForText(time.Second, "carol is a member until")
	u.alicePage.Click("#in-" + u.users["carol"].Key().NKey())                                        // changing the role keeps the expiry
	u.alicePage.Wait(15*time.Second, "!!document.querySelector('#member-preview:not([aria-busy])')") // it moves the buttons
	u.alicePage.Eval("document.querySelector('dialog [name=role]').value = 'reader'")
	u.alicePage.Click("dialog .main")
	u.alicePage.Wait(15*time.Second, "!document.querySelector('dialog[open]') && /carol\\s*reader until/.test(document.querySelector('#about').innerText)")
	u.AddRoom("night", u.alice, bus.RoomOptions{Durable: true})
	end := time.Now().Add(6 * time.Second).UTC()
	u.MustAdminRequest(t, "PUT", "/v1/rooms/night/members/"+u.bob.Key().NKey(), dict{"role": bus.Writer, "expires_at": end})
	u.bobPage.WaitForText(5*time.Second, "night")
	browser.Navigate(u.bobPage, "rooms/night")
	u.bobPage.Wait(5*time.Second, "!!document.querySelector('#write')")
	u.bobPage.Wait(20*time.Second, "!document.querySelector('#write') && !document.querySelector('#list').innerText.includes('night')")
	if early := time.Until(end); early > 0 {
		t.Errorf("the shift has ended %s early", early)
	}
	browser.Navigate(u.bobPage, "rooms/oncall")
}

// checkMarkupEscaped checks that the page shows markup as text everywhere, and control characters
// as symbols.
func (u *uiSuite) checkMarkupEscaped(t *testing.T) {
	text := `<img src=x onerror="document.title='gone'"><script>1</script>` // as long as the name of a program may be
	shown := func(p *browser.Page, where string) {
		t.Helper()
		p.Wait(15*time.Second, fmt.Sprintf("document.querySelector(%q)?.innerText.includes(%q)", where, text))
		if p.Eval("document.querySelectorAll('main img, main script').length") != 0.0 || p.Eval("document.title") == "gone" {
			t.Errorf("what somebody wrote has become a part of the page in %s", where)
		}
	}
	sendMessage(u.bobPage, text)
	shown(u.alicePage, "#said")
	conn := u.Connect(t, u.bob, func(c *sdk.DialConfig) { c.Name = text })
	defer conn.Close()
	for _, output := range [][2]string{{"file", text}, {"text", "invoice\u202efdp.exe \x1b]0;gone\a"}} {
		if err := conn.Publish(t.Context(), "oncall", output[0], []byte(output[1])); err != nil {
			t.Fatal(err)
		}
	}
	u.alicePage.WaitForText(10*time.Second, "invoice\ufffdfdp.exe \ufffd]0;gone\ufffd")
	// The text also appears as the name of a file.
	u.alicePage.Wait(15*time.Second, fmt.Sprintf("[...document.querySelectorAll('#said article')].filter(a => a.innerText.includes(%q)).length == 2", text))
	shown(u.alicePage, "#said")
	u.MustAdminRequest(t, "PATCH", "/v1/rooms/oncall", dict{"description": text})
	shown(u.alicePage, "#title")
	u.MustAdminRequest(t, "PATCH", "/v1/rooms/oncall", dict{"description": ""})
	browser.Navigate(u.alicePage, "people/bob")
	shown(u.alicePage, "#connections")
	browser.Navigate(u.alicePage, "rooms/oncall")
	u.bobPage.Eval(chooseFileScript(text, "x"))
	u.bobPage.Wait(20*time.Second, "!!document.querySelector('#own .name')") // a slow upload is shown before it is refused
	shown(u.bobPage, "#own")
	u.bobPage.Eval("document.querySelector('#own .name').value = 'Störung (2).txt'") // the way out of a refused name
	u.bobPage.Click("#own .name + button")
	u.alicePage.Wait(20*time.Second, "document.querySelector('#said').innerText.includes('Störung (2).txt')")
	if refused := u.alicePage.Eval("(() => { try { document.createElement('p').innerHTML = '<b>x</b>'; return false } catch { return true } })()"); refused != true {
		t.Error("the browser makes markup of a string")
	}
}

// checkLongMessage checks that many lines take little time: only the beginning of a long message is laid
// out until somebody wants all of it.
func (u *uiSuite) checkLongMessage(t *testing.T) {
	u.AddRoom("dumps", u.alice, bus.RoomOptions{Durable: true})
	line := toJSON(dict{"room": "dumps", "text": strings.Repeat("x\n", 8100)}) + "\n"
	if r := u.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": u.alice.SeedFile(t)}, strings.NewReader(strings.Repeat(line, 60)), "room", "pipe", "--json", "dumps"); r.Code != 0 {
		t.Fatalf("%+v", r)
	}
	u.alicePage.Wait(15*time.Second, "document.querySelector('#list').innerText.includes('dumps')")
	browser.Navigate(u.alicePage, "rooms/dumps")
	u.alicePage.Wait(20*time.Second, "document.querySelectorAll('#said article').length >= 60")
	ms, ok := u.alicePage.Eval(`(() => {
		const box = document.querySelector("#said"), began = performance.now();
		for (const width of ["90%", ""]) { box.style.width = width; box.scrollHeight; }
		return performance.now() - began;
	})()`).(float64)
	if !ok || ms > 5000 {
		t.Errorf("60 long messages are laid out in %v ms", ms)
	}
	u.alicePage.Click("#said article button.all")
	u.alicePage.Wait(10*time.Second, "document.querySelector('#said article p').textContent.length > 16000")
	browser.Navigate(u.alicePage, "rooms/%") // typed by hand
	u.alicePage.WaitForText(10*time.Second, "You are not in this room.")
	browser.Navigate(u.alicePage, "rooms/oncall")
}

func toJSON(v dict) string {
	data, _ := json.Marshal(v) // text and numbers
	return string(data)
}

// chooseFileScript does what the browser does after a user has chosen a file.
func chooseFileScript(name, content string) string {
	return fmt.Sprintf(`(() => { const d = new DataTransfer(); d.items.add(new File([%q], %q)); const i = document.querySelector("#pick"); i.files = d.files; i.dispatchEvent(new Event("change")); })()`, content, name)
}

// checkFiles checks that a file stored in one browser is the same when the other one
// downloads it.
func (u *uiSuite) checkFiles(t *testing.T) {
	u.bobPage.Eval(chooseFileScript("db1-largest.txt", strings.Repeat("a line\n", 10000)))
	u.alicePage.Wait(20*time.Second, "document.querySelector('#said').innerText.includes('db1-largest.txt')")
	down := t.TempDir()
	u.alicePage.SetDownloadDir(down)
	u.alicePage.Eval("[...document.querySelectorAll('#said .file button')].at(-1).click()")
	cluster.WaitFor(t, 20*time.Second, "the file", func() error {
		data, err := os.ReadFile(filepath.Join(down, "db1-largest.txt"))
		if err == nil && string(data) != strings.Repeat("a line\n", 10000) {
			return fmt.Errorf("%d bytes", len(data))
		}
		return err
	})
}

// tabTo moves the keyboard focus to an element, and checks that the focus is visible.
func tabTo(t *testing.T, p *browser.Page, css string) {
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

// checkKeyboard checks that a user can reach and do everything without a mouse.
func (u *uiSuite) checkKeyboard(t *testing.T) {
	p := u.alicePage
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
	tabTo(t, p, "#make")
	p.Press("Enter")
	p.Type("keys")
	p.Press("Enter")
	p.Wait(15*time.Second, "location.hash === '#/rooms/keys' && !document.querySelector('dialog[open]') && !!document.querySelector('#add')")
	tabTo(t, p, "#add")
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
	p.Wait(10*time.Second, "!document.querySelector('dialog[open]') && document.querySelector('#person')?.innerText.includes('grafana')")
	for _, act := range []struct{ button, says string }{{"#suspend", "grafana is suspended."}, {"#resume", "grafana is active again."}} {
		p.Wait(10*time.Second, fmt.Sprintf("!!document.querySelector(%q)", act.button))
		tabTo(t, p, act.button)
		p.Press("Enter")
		if act.button == "#suspend" { // it asks first
			p.Press("Shift+Tab", "Enter")
		}
		p.WaitForText(15*time.Second, act.says)
		tabTo(t, p, "#back")
		p.Press("Enter")
	}
	p.Press("4")
	p.WaitForText(10*time.Second, "alice suspended grafana")
	p.Press("1")
	p.Wait(10*time.Second, "!!document.querySelector('#said')")
	p.Press("?")
	p.Wait(5*time.Second, "!!document.querySelector('dialog[open]')")
	p.Press("Escape")
	browser.Navigate(p, "cluster")
	p.WaitForText(10*time.Second, "All 3 nodes are healthy.")
	p.Eval("document.querySelector('.skip').focus()")
	p.Press("Enter")
	p.Wait(5*time.Second, "document.activeElement.id === 'main' && location.hash === '#/cluster'")
}

// checkBusyRoom checks that the page shows the newest of many messages, and removes old ones.
func (u *uiSuite) checkBusyRoom(t *testing.T) {
	browser.Navigate(u.alicePage, "rooms/plain")
	u.alicePage.Wait(10*time.Second, "document.querySelector('#title h1')?.textContent === 'plain'")
	conn := u.Connect(t, u.bob, nil)
	defer conn.Close()
	var heap [2]int
	for round := range heap {
		for n := range 1000 {
			if err := conn.Publish(t.Context(), "plain", "text", fmt.Appendf(nil, "message %d of round %d %01000d", n, round, n)); err != nil {
				t.Fatal(err)
			}
		}
		u.alicePage.WaitForText(60*time.Second, fmt.Sprintf("message 999 of round %d", round))
		heap[round] = u.alicePage.HeapBytes()
	}
	memory, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", u.aliceProcess.Pid))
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
	if n, ok := u.alicePage.Eval("document.querySelectorAll('#said article').length").(float64); !ok || n > 700 {
		t.Errorf("the page holds %v messages", n)
	}
	browser.Navigate(u.alicePage, "rooms/oncall")
}

// checkUnsentMessages checks that messages that cannot be sent yet stay visible, also after a
// visit to another room. They must not use up the browser's connections.
func (u *uiSuite) checkUnsentMessages(t *testing.T) {
	u.bobPage.Eval(`(() => { const send = fetch; window.asked = 0; window.fetch = (to, how) => to === "/do/say" ? (asked++, new Promise(go => { window.online = () => { window.fetch = send; go(send(to, how)); }; })) : send(to, how); })()`)
	browser.Navigate(u.bobPage, "rooms/oncall")
	u.bobPage.Wait(10*time.Second, "document.querySelector('#title h1')?.textContent === 'oncall' && !!document.querySelector('#write')")
	for n := range 8 {
		sendMessage(u.bobPage, fmt.Sprintf("%d of 8 in an outage", n+1))
	}
	browser.Navigate(u.bobPage, "rooms/plain")
	u.bobPage.Wait(10*time.Second, "document.querySelector('#title h1')?.textContent === 'plain'")
	browser.Navigate(u.bobPage, "rooms/oncall")
	u.bobPage.Wait(10*time.Second, "document.querySelectorAll('#own article').length === 8")
	if asked := u.bobPage.Eval("asked"); asked != 1.0 {
		t.Errorf("%v messages are under way at once", asked)
	}
	u.bobPage.Eval("online()")
	u.bobPage.Wait(20*time.Second, "!document.querySelector('#own article') && document.querySelector('#said').innerText.includes('8 of 8 in an outage')")
}

// screenshotIncident fills a room with messages from people and programs, and takes its picture.
func (u *uiSuite) screenshotIncident(t *testing.T) {
	u.AddRoom("db", u.alice, bus.RoomOptions{Durable: true, Description: "the databases, and who looks after them"})
	output := func(who, topic, text string) {
		t.Helper()
		p := u.users[who]
		u.Join("db", p, bus.Writer)
		conn := u.Connect(t, p, nil)
		room, err := conn.Room(t.Context(), "db")
		if err == nil {
			_, err = room.Publish(t.Context(), topic, []byte(text))
		}
		if err != nil {
			t.Fatal(err)
		}
		conn.Close()
	}
	output("backup", "text", "Backup of db1 has begun, a bit late.")
	output("backup", "text", "Done: 42 GB in 12 min.")
	browser.Navigate(u.alicePage, "rooms/db")
	u.alicePage.WaitForText(15*time.Second, "42 GB")
	browser.Navigate(u.alicePage, "people")
	u.alicePage.WaitForText(10*time.Second, "active users")
	var hook bus.HookCreated
	u.API(1, u.alice).Want(t, http.StatusCreated, "POST", "/v1/rooms/db/hooks", dict{"name": "alertmanager"}).Decode(t, &hook)
	began := time.Now().Add(-7 * time.Minute).UTC()
	alert := func(status, summary string, end time.Time) {
		t.Helper()
		labels := dict{"alertname": "DiskWillFill", "host": "db1", "path": "/var/lib/pg"}
		one := dict{"status": status, "labels": labels, "annotations": dict{"summary": summary}, "startsAt": began, "endsAt": end, "fingerprint": "a1"}
		cluster.WaitFor(t, 10*time.Second, "an alert to be taken", func() error { // a sender repeats it after 503
			r, err := u.API(1, nil).Send(t.Context(), team.Request{
				Method: "POST", Path: "/hooks", Body: []byte(toJSON(dict{"version": "4", "groupKey": "{}", "status": status, "alerts": []dict{one}})),
				Header: http.Header{"Authorization": {"Bearer " + hook.Secret}},
			})
			if err == nil && r.Status != http.StatusOK {
				err = fmt.Errorf("%s", r)
			}
			return err
		})
	}
	alert("firing", "Disk of db1 is 91 % full", time.Time{})
	output("carol", "text", "I see it. The archive of the write-ahead log is not being emptied since the backup.")
	output("dave", "text", "Mine. The backup holds a slot that it should have dropped.\nI drop it now.")
	alert("resolved", "Disk of db1 is 64 % full", time.Now().UTC())
	browser.Navigate(u.alicePage, "rooms/db")
	u.alicePage.Wait(15*time.Second, "/Was firing\\s*Disk of db1 is 91 %[^]*Resolved\\s*Disk of db1 is 64 %[^]*after\\s*7m/.test(document.querySelector('#said').innerText) && !document.querySelector('#said .alert.bad')")
	u.alicePage.WaitForText(15*time.Second, "New since")
	u.screenshot(u.alicePage, "incident", 700)
}

// checkSSOUser checks that an admin sees who signed in through SSO, and with which groups.
func (u *uiSuite) checkSSOUser(t *testing.T) {
	u.AddRoom("for-accounts", u.alice, bus.RoomOptions{})
	u.AddSSOUser(t, team.NewPerson(t, "ida"), "for-accounts")
	browser.Navigate(u.alicePage, "people")
	console{u.alicePage.Tab, t}.wantTexts(`#users tr:has([href="#/people/ida"]) td bdi`, "oncall")
}

// checkMemberView checks the page of a user who is not an admin: it shows their rooms and
// rights, and offers only what they may do.
func (u *uiSuite) checkMemberView(t *testing.T) {
	browser.Navigate(u.bobPage, "people")
	u.bobPage.Wait(10*time.Second, `[...document.querySelectorAll("#users tbody tr")].some(r => /^vault\s+writer\s+alice/.test(r.innerText))`)
	if places := u.bobPage.Eval("[...document.querySelectorAll('#nav a')].map(a => a.getAttribute('href')).join(' ')"); places != "#/rooms #/queues #/cluster #/people" {
		t.Errorf("a member can go to %v", places)
	}
	if last := fmt.Sprint(u.bobPage.Eval("[...document.querySelectorAll('#person .cmd code')].at(-1).textContent")); !strings.Contains(last, " && mv bob-new.nk /") {
		t.Errorf("a new key is put in use by %s", last)
	}
	browser.Navigate(u.bobPage, "happened")
	u.bobPage.Wait(10*time.Second, "location.hash.startsWith('#/rooms')")
	for what, about := range map[string]dict{"revoke": {"user": u.users["carol"].Key().NKey()}, "invite": {"role": "admin"}, "verify": {}, "hide": {"room": "oncall", "seq": 1}} {
		if code := u.bobPage.Eval(fmt.Sprintf(`import("/call.js").then(c => c.act(%q, %s)).then(() => "done", fault => fault.code)`, what, toJSON(about))); code != string(bus.Forbidden) {
			t.Errorf("a member tries %s: %v", what, code)
		}
	}
	browser.Navigate(u.bobPage, "rooms/oncall")
}

// checkDenialReason checks that three clicks lead to the reason why a user could not connect.
func (u *uiSuite) checkDenialReason(t *testing.T) {
	ci := u.RegisterViaAPI(t, "deploy", bus.Member)
	u.MustAdminRequest(t, "POST", "/v1/users/deploy/suspend", nil)
	if v, err := u.TryLogin(1, ci); v != team.LoginDenied {
		t.Fatalf("somebody who is suspended is %s: %v", v, err)
	}
	u.alicePage.Click("#nav a[href='#/happened']")
	u.alicePage.WaitForText(15*time.Second, "deploy was denied access")
	u.alicePage.Click("#kind-no")
	u.alicePage.Click(".ev.no summary")
	u.alicePage.WaitForText(5*time.Second, "the user is suspended")
	u.alicePage.WaitForText(5*time.Second, "unibusctl user resume deploy")
	u.alicePage.SetViewport(browser.Viewport{Width: 380, Height: 800})
	u.alicePage.Wait(5*time.Second, "[...document.querySelectorAll('#filter input, #filter select')].every(e => e.getBoundingClientRect().width > 60 && e.getBoundingClientRect().right <= 380)")
	u.alicePage.SetViewport(browser.Desk)
}

// startRevoke makes alice start to revoke a user. The UI asks for confirmation, and Enter alone cancels.
func (u *uiSuite) startRevoke(handle string) {
	browser.Navigate(u.alicePage, "people/"+handle)
	u.alicePage.Click("#revoke")
	u.alicePage.Wait(5*time.Second, "document.activeElement.textContent === 'Keep'")
}

// checkRevoke checks that the page shows the proof, and that the other page learns of the
// revoke. If the user got a new key meanwhile, repeating the revoke must not end that
// one.
func (u *uiSuite) checkRevoke(t *testing.T) {
	frank := u.RegisterViaAPI(t, "frank", bus.Member)
	his, _ := u.page(t, frank)
	u.MustAdminRequest(t, "POST", "/v1/rooms", dict{"room": "franks", "durable": true, "owner": "frank"})
	u.API(1, frank).Want(t, http.StatusCreated, "POST", "/v1/rooms/franks/hooks", dict{"name": "cron"})
	u.alicePage.Eval(`(() => {
		const encrypt = crypto.subtle.encrypt.bind(crypto.subtle);
		window.sent = "";
		crypto.subtle.encrypt = (how, key, plain) => { sent += new TextDecoder().decode(plain); return encrypt(how, key, plain); };
	})()`)
	u.startRevoke("frank")
	u.alicePage.Press("Shift+Tab", "Enter")
	u.alicePage.WaitForText(15*time.Second, "Confirmed on all nodes")
	u.screenshot(u.alicePage, "revoke", 800)
	u.alicePage.WaitForText(time.Second, "unibusctl hook renew franks cron")
	if sent := fmt.Sprint(u.alicePage.Eval("sent")); !strings.Contains(sent, fmt.Sprintf(`{"user":%q}`, frank.Key().NKey())) {
		t.Errorf("the page has sent %s", sent)
	}
	his.WaitForText(15*time.Second, "Your access is revoked.")
	u.alicePage.Click("#back")
}

// checkRevokeWithDeadNode checks a revoke while a node has just died: the page shows the answers of the
// others, and the complete proof when the node is back.
func (u *uiSuite) checkRevokeWithDeadNode(t *testing.T) {
	u.RegisterViaAPI(t, "heidi", bus.Member)
	u.startRevoke("heidi")
	u.Kill(2) // a service with a lease there might decide for some more seconds
	u.alicePage.Press("Shift+Tab", "Enter")
	u.alicePage.Wait(10*time.Second, "document.querySelector('#acts h2')?.textContent === 'Revoking heidi' && [...document.querySelectorAll('.proof .node')].map(n => n.dataset.is).join() === 'done,down,done'")
	u.alicePage.WaitForText(30*time.Second, "heidi is revoked, but n2 is unreachable.")
	u.StartNode(2)
	u.alicePage.WaitForText(60*time.Second, "Confirmed on all nodes")
}

// checkDeadNode checks that the drawing shows a dead node within 3 s, with the command that
// starts it.
func (u *uiSuite) checkDeadNode(t *testing.T) {
	// Clients choose their node by chance, and at least one has to fail over.
	ivan := u.RegisterViaAPI(t, "ivan", bus.Member)
	cluster.WaitReady(t, cluster.Patience, "a client on n2", func() error {
		conn := u.Connect(t, ivan, nil)
		if node, _ := conn.Server(); node != "n2" {
			conn.Close()
			return fmt.Errorf("it is on %s", node)
		}
		return nil
	})
	browser.Navigate(u.alicePage, "cluster")
	u.alicePage.WaitForText(60*time.Second, "All 3 nodes are healthy.")
	u.alicePage.Wait(10*time.Second, "document.querySelectorAll('.on li').length > 7")
	u.alicePage.Wait(10*time.Second, "document.querySelector('#node-n2').innerText.includes('ivan')")
	u.Kill(2)
	took := u.alicePage.WaitForText(3*time.Second, "n2 is down. The cluster is still available.")
	u.alicePage.WaitForText(time.Second, "unibusctl local up")
	u.alicePage.Wait(time.Second, "document.querySelector('#node-n2').dataset.is === 'down'")
	t.Logf("shown after %s", took.Round(time.Millisecond))
	u.alicePage.Wait(15*time.Second, "!!document.querySelector('.on .moved')")
	u.screenshot(u.alicePage, "cluster", 510)
	u.StartNode(2)
	u.alicePage.WaitForText(60*time.Second, "All 3 nodes are healthy.")
}

// checkServerExit checks that a page says when its unibusctl has ended, and sends nothing that is
// typed afterwards to another process at the same port.
func (u *uiSuite) checkServerExit(t *testing.T) {
	grace := u.RegisterViaAPI(t, "grace", bus.Member)
	u.Join("oncall", grace, bus.Writer)
	hangup := syscall.SIGHUP
	if signal.Ignored(hangup) { // nohup makes this test and its children ignore SIGHUP
		hangup = syscall.SIGINT
	}
	for _, how := range []syscall.Signal{hangup, syscall.SIGKILL} {
		page, link := u.page(t, grace)
		browser.Navigate(page, "rooms/oncall")
		page.Wait(10*time.Second, "!!document.querySelector('#write')")
		if err := u.lastProcess.Signal(how); err != nil {
			t.Fatal(err)
		}
		var next net.Listener
		cluster.WaitReady(t, 5*time.Second, "the port", func() (err error) {
			next, err = new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1"+strings.Trim(link[strings.LastIndex(link, ":"):strings.Index(link, "#")], "/"))
			return err
		})
		received := make(chan string, 100)
		stranger := &http.Server{ReadHeaderTimeout: time.Second, Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			received <- r.URL.Path + " " + string(body)
		})}
		go func() { _ = stranger.Serve(next) }()
		t.Cleanup(func() { _ = stranger.Close() })
		sendMessage(page, "between us")
		page.WaitForText(8*time.Second, "unibusctl ui has ended.")
		sendMessage(page, "still between us")
		page.Wait(5*time.Second, "document.querySelectorAll('#own .fault').length === 2") // so both attempts are over
		for len(received) > 0 {
			if got := <-received; strings.Contains(got, "between us") {
				t.Errorf("after %v somebody else hears %s", how, got)
			}
		}
	}
}
