package ui

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// monthFixture describes a team of twelve, a month of their messages, and one night's alerts. The
// documents are in the format in which the programs send them.
type monthFixture struct {
	People []string
	Rooms  map[bus.RoomID]string // descriptions
	Fill   map[bus.RoomID]struct {
		By    string
		Times int
		Text  string
	}
	Said []struct {
		Room     bus.RoomID
		By, Text string
	}
	Hooks []struct {
		Hook, Room, Template string
		Times                int // how many alerts the document has
		Document             map[string]any
	}
}

var ago = regexp.MustCompile(`\$AGO-(\w+)`)

// fillPlaceholders replaces $N and the times of a document.
func fillPlaceholders(document any, n int) []byte {
	data, _ := json.Marshal(document)
	return []byte(ago.ReplaceAllStringFunc(strings.ReplaceAll(string(data), "$N", strconv.Itoa(n)), func(s string) string {
		d, _ := time.ParseDuration(strings.TrimPrefix(s, "$AGO-"))
		return time.Now().Add(-d).UTC().Format(time.RFC3339)
	}))
}

// monthSuite is a cluster with the fixture loaded, and the web UI of a user who has just been paged.
type monthSuite struct {
	*uiSuite
	t       *testing.T // of the row
	month   monthFixture
	people  map[string]*team.Person
	secrets map[string]string // of hooks
	seed    string            // file with her identity
	page    *browser.Page
}

// TestUIMonth performs the tasks of an incident in the web UI, on a month of a team's data. Each
// row logs the effort, beside the effort in the earlier chat-only UI.
func TestUIMonth(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{Quiet: true}) // the browser must keep up with 20,000 messages
	n := &monthSuite{uiSuite: f, t: t, people: map[string]*team.Person{"alice": f.alice, "bob": f.bob}, secrets: map[string]string{}, seed: f.alice.SeedFile(t)}
	data, err := os.ReadFile("testdata/month.json")
	if err == nil {
		err = json.Unmarshal(data, &n.month)
	}
	if err != nil {
		t.Fatal(err)
	}
	n.loadFixture()
	for _, row := range []struct {
		name, before string
		now          func() string
	}{
		{"at night", "7.5 screens of labels, db1 nine screens up", n.checkFiringAlerts},
		{"a weekend", "7 loads up, and 87 unread of 429", n.checkUnreadPosition},
		{"a closed lid", "what came meanwhile was read", n.checkAfterSleep},
		{"a search", "none, 18 times Home", n.checkSearch},
		{"links and traces", "dead, and wrapped", n.checkRendering},
		{"a draft", "gone", n.checkDrafts},
		{"who changed access", "a week at most, and nothing for owners", n.checkRoomAudit},
		{"backups and hooks", "not shown", n.checkWarnings},
		{"all views", "Cluster and People overflow at 320 pixels", n.checkAccessibility},
		{"an empty corner", "asks to delete", n.checkClickGuard},
		{"drop, paste, Ctrl", "ignored, ignored, needs a new link", n.checkDropAndPaste},
		{"in the background", "no notification, no sound", n.checkNotifications},
		{"a crowd", "exact names, the first 20 rooms", n.checkLargeTeam},
		{"a busy room", "frozen for 13 s, once 69 s", n.checkBusyRoom},
		{"it is over", "boxes say Firing for ever", n.checkAlertsResolved},
	} {
		t.Run(row.name, func(t *testing.T) {
			n.t, f.Browser.T = t, t
			n.page.Do("Page.bringToFront", nil)
			n.page.SetViewport(browser.Desk)
			t.Logf("before: %s. Now: %s", row.before, row.now())
		})
	}
}

// TestUIOffline checks that somebody who loses their own network is not told to wake the team.
func TestUIOffline(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{Networks: true})
	page, _ := f.page(t, f.alice)
	browser.Navigate(page, "cluster")
	page.WaitForText(20*time.Second, "All 3 nodes are healthy.")
	for _, i := range f.Nodes() {
		f.Cut(i, cluster.CutBoth)
	}
	took := page.WaitForText(30*time.Second, "This machine reaches no node.")
	if page.Eval(`/systemctl|down/.test(document.body.innerText)`) != false {
		t.Error("the page blames the nodes")
	}
	f.screenshot(page, "offline", 510)
	t.Logf("before: Three of three nodes down. Now: This machine reaches no node, after %s", took.Round(time.Millisecond))
}

func since(began time.Time) string { return time.Since(began).Round(time.Millisecond).String() }

// pipe lets somebody of the team write in a room.
func (m *monthSuite) pipe(by string, room bus.RoomID, texts ...string) {
	m.t.Helper()
	if by != "alice" {
		m.Join(room, m.people[by], bus.Writer)
	}
	var lines strings.Builder
	for _, text := range texts {
		lines.WriteString(toJSON(dict{"room": room, "text": text}) + "\n")
	}
	if r := m.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": m.people[by].SeedFile(m.t)}, strings.NewReader(lines.String()), "room", "pipe", "--json", string(room)); r.Code != 0 {
		m.t.Fatalf("%+v", r)
	}
}

// act does in a page what one of its buttons does.
func act(p *browser.Page, what string, about dict) {
	p.Eval(fmt.Sprintf(`import("/call.js").then(c => c.act(%q, %s)).catch(fault => { throw Error(fault.say); })`, what, toJSON(about)))
}

// loadFixture puts the month on the cluster. She has read all of it before the weekend.
func (m *monthSuite) loadFixture() {
	for _, name := range m.month.People {
		if m.people[name] == nil {
			m.people[name] = m.RegisterViaAPI(m.t, name, bus.Member)
		}
	}
	for room, about := range m.month.Rooms {
		m.AddRoom(room, m.alice, bus.RoomOptions{Durable: true, Description: about})
	}
	for _, s := range m.month.Said {
		m.pipe(s.By, s.Room, s.Text)
	}
	friday := browser.ServeUI(m.t, m.Cluster, m.seed)
	cluster.WaitFor(m.t, 30*time.Second, "her places", func() error {
		data, err := os.ReadFile(m.seed + ".read")
		for room := range m.month.Rooms {
			if err == nil && !strings.Contains(string(data), strconv.Quote(string(room))) {
				err = fmt.Errorf("%s is not in %s", room, data)
			}
		}
		return err
	})
	friday.Stop()
	for room, fill := range m.month.Fill {
		var texts []string
		for i := range fill.Times {
			texts = append(texts, strings.ReplaceAll(fill.Text, "$N", strconv.Itoa(i+1)))
		}
		m.pipe(fill.By, room, texts...)
	}
	for _, h := range m.month.Hooks {
		hook := dict{"name": h.Hook}
		if h.Template != "" {
			hook["template"] = cluster.ReadRepositoryFile(m.t, "deploy/hooks/"+h.Template+".tmpl")
		}
		if m.secrets[h.Hook] == "" {
			m.secrets[h.Hook] = m.createHook(h.Room, hook)
		}
	}
	m.send("firing", "")

	m.bobPage, _ = m.uiSuite.page(m.t, m.bob) // which has his key for encrypted rooms
	m.page, _ = m.pageOf(m.t, m.alice, m.seed)
	m.aliceProcess = m.lastProcess
	m.page.GrantPermissions("notifications", "clipboardReadWrite", "clipboardSanitizedWrite")
	act(m.page, "make", dict{"room": "vault", "durable": true, "encrypted": true})
	act(m.page, "add", dict{"room": "vault", "user": "bob", "role": "writer"})
	m.bobPage.WaitForText(20*time.Second, "vault")
	act(m.bobPage, "say", dict{"room": "vault", "text": "The key of the certificate is in /etc/ssl/shop."})
}

// createHook makes a hook, and returns its secret.
func (m *monthSuite) createHook(room string, hook dict) string {
	var made bus.HookCreated
	m.API(1, m.alice).Want(m.t, http.StatusCreated, "POST", "/v1/rooms/"+room+"/hooks", hook).Decode(m.t, &made)
	return made.Secret
}

// post sends something to a hook, and repeats it after 503 as senders do.
func (m *monthSuite) post(secret, query, body string) {
	cluster.WaitFor(m.t, 20*time.Second, "a document to be taken", func() error {
		r, err := m.API(1, nil).Send(m.t.Context(), team.Request{Method: "POST", Path: "/hooks" + query, Body: []byte(body), Header: http.Header{"Authorization": {"Bearer " + secret}}})
		if err == nil && r.Status != http.StatusOK {
			err = fmt.Errorf("%s", r)
		}
		return err
	})
}

// send sends the documents that contain a text.
func (m *monthSuite) send(status, with string) {
	for i := range m.month.Hooks {
		h := &m.month.Hooks[i]
		if h.Times > 0 {
			var all []any
			for i := range h.Times {
				var one any
				_ = json.Unmarshal(fillPlaceholders(h.Document["alerts"].([]any)[0], 10+i), &one)
				all = append(all, one)
			}
			h.Document["alerts"], h.Times = all, 0
		}
		body := strings.ReplaceAll(string(fillPlaceholders(h.Document, 0)), `"status":"firing"`, fmt.Sprintf(`"status":%q`, status))
		if status == "resolved" {
			body = strings.ReplaceAll(body, `"status":0`, `"status":1`) // Uptime Kuma
		}
		if strings.Contains(body, with) {
			m.post(m.secrets[h.Hook], "", body)
		}
	}
}

func (m *monthSuite) navigate(place, ready string) {
	m.t.Helper()
	browser.Navigate(m.page, place)
	m.page.Wait(10*time.Second, ready)
}

// openRoom shows a room in which she can write, with its messages.
func (m *monthSuite) openRoom(room string) {
	m.t.Helper()
	m.navigate("rooms/"+room, fmt.Sprintf(`document.querySelector("#title h1")?.textContent.trim() === %q && !!document.querySelector("#write") && !!document.querySelector("#lines > article") && !!document.querySelector("#add")`, room))
}

const firingAlertsJS = `[...document.querySelectorAll("#fires li:has(> .what)")]`

func unreadIn(room string) string {
	return fmt.Sprintf(`+(document.querySelector("#list a[href='#/rooms/%s'] .count")?.textContent ?? 0)`, room)
}

// checkFiringAlerts checks that the first screen shows what is broken, on a desktop and on a phone.
func (m *monthSuite) checkFiringAlerts() string {
	var took []any
	for _, look := range []browser.Viewport{browser.Desk, browser.Phone} {
		s, began := browser.ServeUI(m.t, m.Cluster, m.seed), time.Now()
		page := m.Open(s.Link, look)
		page.Wait(20*time.Second, firingAlertsJS+".length === 6")
		took = append(took, since(began))
		if first := fmt.Sprint(page.Eval(firingAlertsJS + `.map(l => l.querySelector(".plate").innerText).join()`)); first != "Critical,Critical,Critical,Warning,Warning,Info" {
			m.t.Errorf("the order is %s", first)
		}
		page.WaitForText(time.Second, "30 alerts")
		if look == browser.Phone && m.pictures != "" {
			page.Screenshot(filepath.Join(m.pictures, "ui-night-380.png"))
		}
		page.Wait(time.Second, `document.title.startsWith("35 firing") && `+firingAlertsJS+`[0].innerText.includes("db1 does not answer")`)
		page.Wait(time.Second, firingAlertsJS+`.flatMap(l => [...l.querySelectorAll(".plate, .what, .since, .btn")]).every(e => (r => e.contains(document.elementFromPoint(r.right - 3, r.bottom - 3)))(e.getBoundingClientRect()))`)
		page.Close()
		s.Stop()
	}
	m.openRoom("alerts")
	m.page.Click("#fires li .btn")
	m.page.WaitForText(10*time.Second, "Acknowledged by alice")
	m.Join("alerts", m.bob, bus.Writer)
	m.bobPage.WaitForText(20*time.Second, "Acknowledged by alice")
	m.bobPage.Eval(firingAlertsJS + `.find(l => l.innerText.includes("30 alerts")).querySelector(".btn").click()`) // right after bob has joined
	m.page.WaitForText(10*time.Second, "Acknowledged by bob")
	m.openRoom("databases")
	m.screenshot(m.page, "rooms", 860)
	m.page.Click("#fires li:nth-child(5) .what")
	m.page.Wait(5*time.Second, `!!document.querySelector("#fires a[href$='/kubepodcrashlooping']")`)
	m.screenshot(m.page, "group", 800)
	m.page.Click("#fires li:nth-child(5) .what")
	m.openRoom("alerts")
	m.send("resolved", "db1 does not answer")
	m.page.Wait(10*time.Second, firingAlertsJS+`.length === 5 && /Was firing\s*db1 does not answer/.test(document.querySelector("#said").innerText)`)
	return fmt.Sprintf("35 alerts in 6 lines, without scrolling or a click, %s after the link, and %s on a phone", took...)
}

// checkUnreadPosition checks that a room opens at the first unread message, and that only messages that were on
// the screen count as read.
func (m *monthSuite) checkUnreadPosition() string {
	count := unreadIn("deploys")
	m.page.Wait(10*time.Second, count+" === 429")
	m.navigate("rooms/deploys/400", `!!document.querySelector(".found")`)
	cluster.Hold(m.t, time.Second, "a link into the middle reads nothing before it", func() error {
		if left := m.page.Eval(count); left != 429.0 {
			return fmt.Errorf("%v are unread", left)
		}
		return nil
	})
	m.openRoom("office")
	began := time.Now()
	m.navigate("rooms/deploys", `document.querySelector(".unread + article")?.innerText.includes("1.4.1 ")`)
	took := since(began)
	m.page.Wait(10*time.Second, fmt.Sprintf(`(u => u > 0 && u < 100)(document.querySelector(".unread").getBoundingClientRect().top - document.querySelector("#said").getBoundingClientRect().top) && %s < 429`, count))
	if left, ok := m.page.Eval(count).(float64); !ok || left < 400 {
		m.t.Errorf("after the first screen %v are left", left)
	}
	m.openRoom("office")
	m.openRoom("deploys")
	m.page.Wait(time.Second, `!!document.querySelector(".unread")`) // also after a look elsewhere
	m.screenshot(m.page, "weekend", 800)
	m.pipe("alice", "deploys", "from her terminal, as when she takes an alert")
	m.wantUnread("deploys", 350)
	m.page.Wait(30*time.Second, `(document.querySelector("#said").scrollTop = 1e9, !document.querySelector("#newest") && !`+count+`)`)
	if all := m.page.Eval(`[...document.querySelectorAll("#said article")].slice(1).filter((a, i) => a.innerText.includes("web 1.4." + (i + 1) + " ")).length`); all != 429.0 {
		m.t.Errorf("scrolling down has shown %v messages in their order", all)
	}
	return "429 unread, and the first of them on top after " + took
}

// wantUnread checks that at least so many messages of a room stay unread.
func (m *monthSuite) wantUnread(room string, least float64) {
	m.t.Helper()
	m.page.Wait(20*time.Second, fmt.Sprintf("%s >= %v", unreadIn(room), least))
	cluster.Hold(m.t, 2*time.Second, "only what was seen is read", func() error {
		if left, _ := m.page.Eval(unreadIn(room)).(float64); left < least {
			return fmt.Errorf("%v are unread", left)
		}
		return nil
	})
}

// checkAfterSleep checks that all messages that arrive while the machine sleeps are loaded and stay unread,
// even if long messages make the pages short. Messages deleted meanwhile do not appear.
func (m *monthSuite) checkAfterSleep() string {
	const end = `(document.querySelector("#said").scrollTop = 1e9, !document.querySelector("#newest") && !%s)`
	m.openRoom("duty")
	m.page.Wait(10*time.Second, fmt.Sprintf(end, unreadIn("duty")))
	m.Join("duty", m.bob, bus.Writer)
	stopped := m.aliceProcess.Signal(syscall.SIGSTOP)
	kicked := m.CLI("conn", "kick", "alice", "--yes")
	m.pipe("bob", "duty", slices.Repeat([]string{"while she slept"}, 100)...)
	if err := errors.Join(stopped, m.aliceProcess.Signal(syscall.SIGCONT)); err != nil || kicked.Code != 0 {
		m.t.Fatalf("%+v: %v", kicked, err)
	}
	m.wantUnread("duty", 85)

	m.openRoom("office")
	m.pipe("bob", "duty", slices.Repeat([]string{"a long one " + strings.Repeat("of many words ", 2500)}, 100)...)
	m.openRoom("duty")
	secret, err := m.OpenRoom(m.t, m.bob, "duty").Publish(m.t.Context(), "text", []byte("the password is hunter4"))
	if err != nil {
		m.t.Fatal(err)
	}
	m.wantUnread("duty", 170)
	act(m.page, "hide", dict{"room": "duty", "seq": secret})
	m.page.Wait(60*time.Second, fmt.Sprintf(end, unreadIn("duty")))
	if long := m.page.Eval(`document.querySelector("#said").textContent.split("a long one").length - 1`); long != 100.0 {
		m.t.Errorf("scrolling down has shown %v of 100 long messages", long)
	}
	if m.page.Eval(`document.querySelector("#said").textContent.includes("hunter4")`) != false {
		m.t.Error("a deleted message is shown")
	}
	return "it stays unread"
}

// checkSearch checks the search by words, sender, room and date, also in an encrypted room. The query
// must not enter the browser's history.
func (m *monthSuite) checkSearch() string {
	hits := func(want int) {
		m.t.Helper()
		m.page.Wait(10*time.Second, fmt.Sprintf(`!!document.querySelector("#hits h2") && document.querySelectorAll("#hits li").length === %d`, want))
	}
	narrow := func(field, value string, want int) {
		m.t.Helper()
		m.page.Eval(fmt.Sprintf(`document.querySelector("#search").elements.%s.value = %s`, field, value))
		m.page.Click("#search .main")
		hits(want)
	}
	day := func(from int) string {
		return fmt.Sprintf(`new Date(Date.now() + %d * 864e5).toLocaleDateString("sv")`, from)
	}
	m.page.Eval("document.activeElement.blur()")
	m.page.Press("/")
	m.page.Type("certificate")
	began := time.Now()
	m.page.Press("Enter")
	hits(3) // of a person, a hook, and the vault
	took := since(began)
	if m.page.Eval(`(location.href + document.title).includes("certificate")`) != false {
		m.t.Error("the browser keeps what was sought")
	}
	narrow("words", `"/etc/ssl"`, 1)
	narrow("room", `"certs"`, 0)
	narrow("words", `""`, 3)
	narrow("by", `"heidi"`, 2)
	narrow("until", day(-2), 0)
	narrow("until", day(0), 2)
	narrow("since", day(1), 0)
	narrow("since", day(-1), 2)
	m.page.Click("#hits li:last-child a")
	m.page.Wait(10*time.Second, `document.querySelector(".found")?.innerText.includes("ends on the 14th")`)
	r := m.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": m.seed}, nil, "room", "history", "certs", "--grep", "CERTIFICATE 14th", "--by", "heidi", "--since", "1h")
	if r.Code != 0 || strings.Count(r.Stdout, "\n") != 1 || !strings.Contains(r.Stdout, "shop.example.org") {
		m.t.Errorf("%+v", r)
	}
	return "all 11 rooms in " + took
}

// checkRendering checks that a link leads where it says, that a stack trace keeps its columns and can be
// copied, and that copied text has no button labels.
func (m *monthSuite) checkRendering() string {
	text := "see https://wiki.example.org/a_(b), http://localhost:1/x http://127.1/ http://u:p@example.org/ http://2130706433/ javascript:alert(1) https://xn--pple-43d.example/ https://аpple.example/ https://a.example/\u202ex."
	m.openRoom("duty")
	sendMessage(m.page, text)
	last := `[...document.querySelectorAll("#lines > article")].at(-1)`
	m.page.Wait(10*time.Second, last+`.innerText.includes("wiki.example.org")`)
	links := fmt.Sprint(m.page.Eval(`[...` + last + `.querySelectorAll("a")].map(a => a.href + " " + a.rel).join(" ")`))
	if links != "https://wiki.example.org/a_(b) noopener noreferrer https://a.example/ noopener noreferrer" {
		m.t.Errorf("the links are %s", links)
	}
	if asks := fmt.Sprint(m.page.Eval(`[...` + last + `.querySelectorAll("button.link small")].map(s => s.textContent).join()`)); asks != " (xn--pple-43d.example), (xn--pple-43d.example)" {
		m.t.Errorf("it asks before %s", asks)
	}
	sendMessage(m.page, "do NOT run\n```rm -rf /var```\nbut this\n```sh\n"+strings.Repeat("sync\n", 30)+"reboot\n```")
	m.page.Wait(10*time.Second, last+`.innerText.includes("rm -rf /var")`)
	m.page.Click("#lines > article:last-of-type .fixed button")
	m.page.Wait(5*time.Second, `navigator.clipboard.readText().then(text => text === "sync\n".repeat(30) + "reboot")`) // also what is folded
	m.openRoom("databases")
	m.page.Wait(time.Second, `["https://wiki.example.org/runbooks/lag", "https://grafana.example.org/d/pg"].every(to => document.querySelector("#said a[href='" + to + "']"))`)
	m.openRoom("ops")
	began := time.Now()
	m.page.Click("#said .fixed button")
	m.page.Wait(5*time.Second, `navigator.clipboard.readText().then(text => text.startsWith("Traceback") && text.endsWith("after 30 s"))`)
	took := since(began)
	if copied := fmt.Sprint(m.page.Eval(`(getSelection().selectAllChildren(document.querySelector("#lines")), getSelection().toString())`)); strings.Contains(copied, "Delete") || strings.Contains(copied, "Copied") || !strings.Contains(copied, "  File \"/srv/report/run.py\"") {
		m.t.Errorf("copied: %s", copied)
	}
	m.page.Eval("getSelection().removeAllRanges()")
	return "links to runbook and dashboard, and a trace in the clipboard after " + took
}

// checkDrafts checks that a draft stays in its room and survives a restart. Drafts for encrypted rooms
// never reach the disk.
func (m *monthSuite) checkDrafts() string {
	for _, draft := range [][2]string{{"vault", "only for members"}, {"ops", "half a message"}} {
		m.openRoom(draft[0])
		m.page.Click("#write")
		m.page.Type(draft[1])
	}
	m.navigate("rooms/vault", `document.querySelector("#write")?.value === "only for members"`)
	var kept string
	cluster.WaitFor(m.t, 10*time.Second, "the draft on disk", func() error {
		data, err := os.ReadFile(m.seed + ".read")
		if kept = string(data); err == nil && !strings.Contains(kept, "half a message") {
			err = fmt.Errorf("%s", kept)
		}
		return err
	})
	if strings.Contains(kept, "only for members") {
		m.t.Error("what was written in an encrypted room is on disk")
	}
	again, _ := m.pageOf(m.t, m.alice, m.seed)
	began := time.Now()
	browser.Navigate(again, "rooms/ops")
	again.Wait(20*time.Second, `document.querySelector("#write")?.value === "half a message"`)
	return "there in the next run, after " + since(began)
}

// checkRoomAudit checks that an owner sees who joined her room in a date range.
func (m *monthSuite) checkRoomAudit() string {
	m.MustAdminRequest(m.t, "POST", "/v1/rooms", dict{"room": "payroll", "owner": "carol"})
	m.MustAdminRequest(m.t, "PUT", "/v1/rooms/payroll/members/"+m.people["dave"].Key().NKey(), dict{"role": bus.Reader})
	m.navigate("happened", `document.body.innerText.includes("offered dave a role in payroll")`)
	hers, _ := m.uiSuite.page(m.t, m.people["carol"])
	hers.WaitForText(10*time.Second, "payroll")
	hers.Click("#nav a[href='#/happened']")
	hers.WaitForText(40*time.Second, "offered dave a role in payroll")
	day := func(id string, from int) {
		hers.Eval(fmt.Sprintf(`(e => { e.value = new Date(Date.now() + %d * 864e5).toLocaleDateString("sv"); e.dispatchEvent(new Event("change")); })(document.getElementById(%q))`, from, id))
	}
	day("first-day", -10)
	hers.Wait(10*time.Second, `Date.now() / 1000 - location.hash.match(/(\d+)~\//)?.[1] >= 9.9 * 86400`) // until now
	day("last-day", -8)
	hers.WaitForText(10*time.Second, "No events match.")
	began := time.Now()
	day("last-day", 0)
	hers.WaitForText(10*time.Second, "offered dave a role in payroll")
	took := since(began)
	hers.Eval("history.back()")
	hers.Wait(10*time.Second, `document.getElementById("last-day").value === new Date(Date.now() - 8 * 864e5).toLocaleDateString("sv")`)
	return "an owner has eleven days after " + took
}

// checkWarnings checks that the cluster view says whether there is a backup, and that a room reports its expired hook.
func (m *monthSuite) checkWarnings() string {
	m.createHook("backups", dict{"name": "restic", "expires_in_seconds": 1})
	m.navigate("cluster", `document.body.innerText.includes("No backup is on record.")`)
	key := filepath.Join(m.t.TempDir(), "key")
	for _, line := range [][]string{{"backup", "key", "--out", key}, {"--direct", "backup", "create", "--out", key + ".backup", "--recipients-file", key + ".pub"}} {
		if r := m.CLI(line...); r.Code != 0 {
			m.t.Fatalf("%+v", r)
		}
	}
	m.navigate("happened", `document.body.innerText.includes("A backup was created")`)
	m.openRoom("backups")
	m.page.WaitForText(15*time.Second, "The hook restic has expired")
	m.screenshot(m.page, "expired", 800)
	morning, _ := m.pageOf(m.t, m.alice, m.seed)
	began := time.Now()
	browser.Navigate(morning, "cluster")
	morning.WaitForText(10*time.Second, "The newest was made")
	return "the backup on Cluster after " + since(began) + ", and the expired hook in its room"
}

// checkAccessibility checks that axe-core finds nothing in any view, size or color scheme, and that no view
// is wider than a small phone.
func (m *monthSuite) checkAccessibility() string {
	m.page.Eval(cluster.ReadRepositoryFile(m.t, "bin/tools/axe/node_modules/axe-core/axe.min.js") + ";1")
	views := [][3]string{
		{"alerts", "rooms/alerts", "#said .alert"},
		{"trace", "rooms/ops", "#said .fixed"},
		{"figures", "cluster", ".stores"},
		{"people", "people", "#users table"},
		{"person", "people/bob", "#acts"},
		{"happened", "happened", ".ev"},
		{"search", "search", "#search"},
	}
	for _, v := range views {
		m.navigate(v[1], fmt.Sprintf("!!document.querySelector(%q)", v[2]))
		if v[0] == "search" {
			m.page.Eval(`import("/search.js").then(s => s.seek("certificate"))`)
			m.page.WaitForText(10*time.Second, "3 messages")
		}
		m.screenshot(m.page, v[0], 800)
		for _, look := range []browser.Viewport{browser.Desk, {Width: 1024, Height: 700, Dark: true}, {Width: 320, Height: 700}} {
			m.page.SetViewport(look)
			if found := m.page.Eval(`axe.run(document, {resultTypes: ["violations"]}).then(r => r.violations.map(v => v.id + ": " + v.nodes[0].html.slice(0, 200)).join("\n"))`); found != "" {
				m.t.Errorf("%s at %d pixels: %v", v[1], look.Width, found)
			}
			wantToFit(m.t, m.page, v[1], look.Width)
		}
	}
	return fmt.Sprintf("%d views at 1400, 1024 and 320 pixels, checked with axe-core", len(views))
}

// checkClickGuard checks that a button acts only after it has been visible.
func (m *monthSuite) checkClickGuard() string {
	m.openRoom("office")
	m.page.SetViewport(browser.Phone)
	m.page.Wait(5*time.Second, firingAlertsJS+".length === 0") // it is folded there
	m.page.Do("Emulation.setTouchEmulationEnabled", dict{"enabled": true})
	defer m.page.Do("Emulation.setTouchEmulationEnabled", dict{"enabled": false})
	const seen = `(e => e.offsetWidth > 0 && getComputedStyle(e).opacity === "1")(document.querySelector("#said .hide"))`
	m.page.Tap("#said article")
	m.page.Wait(5*time.Second, seen)
	corner := m.page.Tap("#said .hide")
	m.page.WaitForText(5*time.Second, "Delete this message permanently?")
	m.page.Press("Escape")
	m.page.Tap("#title h1")
	m.page.Wait(5*time.Second, "!"+seen)
	began := time.Now()
	corner()
	m.page.Wait(5*time.Second, seen+` && !document.querySelector("dialog[open]")`)
	took := since(began)
	return "the first tap only shows the button, after " + took
}

// checkDropAndPaste checks that a file can be dropped, a picture pasted, and a room opened in another tab.
func (m *monthSuite) checkDropAndPaste() string {
	const with = `(d => { d.items.add(new File(["x"], %q)); document.querySelector(%q).dispatchEvent(new %s(%q, {%s: d, bubbles: true, cancelable: true})); })(new DataTransfer())`
	m.openRoom("vault")
	m.page.Eval(fmt.Sprintf(with, "dropped.txt", "#said", "DragEvent", "drop", "dataTransfer"))
	drop := m.page.Wait(20*time.Second, `document.querySelector("#lines > article:last-of-type .file")?.innerText.includes("dropped.txt")`)
	m.page.Eval(fmt.Sprintf(with, "image.png", "#write", "ClipboardEvent", "paste", "clipboardData"))
	paste := m.page.Wait(20*time.Second, `/picture .*png/.test(document.querySelector("#lines > article:last-of-type .file")?.innerText)`)
	began := time.Now()
	another := m.page.WaitForNewTab(func() { m.page.MouseDown("#list a[href='#/rooms/web']", browser.Ctrl)() })
	defer another.Close()
	another.WaitForText(20*time.Second, "I suspect the new fonts")
	return fmt.Sprintf("%s, %s, %s", drop.Round(time.Millisecond), paste.Round(time.Millisecond), since(began))
}

// checkNotifications checks that a room with notifications enabled notifies only for alerts and mentions. A
// notification from an encrypted room shows no content. Messages that arrive in a background tab
// stay unread.
func (m *monthSuite) checkNotifications() string {
	m.page.Eval(`window.told = []; window.tones = 0;
		window.Notification = class extends Notification { constructor(title, how) { super(title, how); told.push(title + ": " + (how.body ?? "")); } };
		OscillatorNode.prototype.start = new Proxy(OscillatorNode.prototype.start, {apply: (...call) => (tones++, Reflect.apply(...call))}); true`)
	for _, room := range []string{"backups", "vault", "ops"} {
		m.openRoom(room)
		m.page.Click("#bell")
		m.page.Wait(10*time.Second, `document.querySelector("#bell").textContent === "Notifications on"`)
	}
	m.page.Wait(10*time.Second, `(document.querySelector("#said").scrollTop = 1e9, !`+unreadIn("ops")+")")
	front := m.page.OpenTab("about:blank")
	m.page.Wait(5*time.Second, "document.hidden")
	act(m.bobPage, "say", dict{"room": "vault", "text": "alice, the password is hunter3"})
	m.page.Wait(10*time.Second, "told.length === 1")
	m.pipe("bob", "office", "alice, there is cake")
	m.pipe("bob", "ops", slices.Repeat([]string{"nobody has to know"}, 99)...)
	m.pipe("judy", "ops", "Alice, the report is broken")
	m.page.Wait(10*time.Second, "told.length === 2 && tones === 0")
	secret, began := m.createHook("backups", dict{"name": "healthchecks"}), time.Now()
	m.post(secret, "?topic=alert", "dump of db1 is down")
	m.page.Wait(10*time.Second, "told.length === 3 && tones > 0")
	took := since(began)
	if told := m.page.Eval("told.join(' | ')"); told != "New message in vault:  | judy in ops: Alice, the report is broken | healthchecks (hook) in backups: dump of db1 is down" {
		m.t.Errorf("she is told %v", told)
	}
	m.page.WaitForText(5*time.Second, "dump of db1 is down")
	m.post(secret, "", "dump of db1 is up")
	m.page.Wait(10*time.Second, `!document.querySelector("#fires").innerText.includes("dump of db1") && `+unreadIn("ops")+" === 100")
	front.Close()
	m.page.Do("Page.bringToFront", nil)
	m.page.Wait(10*time.Second, unreadIn("ops")+" < 100")
	if left, ok := m.page.Eval(unreadIn("ops")).(float64); !ok || left < 70 {
		m.t.Errorf("one look has left %v of 100 messages unread", left)
	}
	cluster.WaitFor(m.t, 10*time.Second, "the rooms that call on disk", func() error {
		if data, err := os.ReadFile(m.seed + ".read"); err != nil || !strings.Contains(string(data), `"ops":true`) {
			return fmt.Errorf("%s: %w", data, err)
		}
		return nil
	})
	next, _ := m.pageOf(m.t, m.alice, m.seed) // to the browser it is another site
	next.WaitForText(10*time.Second, "Allow notifications")
	m.screenshot(next, "allow", 800)
	return "a notification and a sound " + took + " after the alert was sent"
}

// checkLargeTeam checks type-ahead search among 500 users and 215 rooms, and that a room can be clicked
// while the list changes.
func (m *monthSuite) checkLargeTeam() string {
	m.AddUsers(487, "user", "")
	m.AddRooms(204, "team", m.alice)
	m.openRoom("office")
	m.page.Wait(60*time.Second, `document.querySelectorAll("#list a").length === 215 && !document.querySelector("#fires header small")`)
	var slowest time.Duration
	find := func(field, text, found string) {
		m.t.Helper()
		m.page.Click(field)
		m.page.Press(strings.Split(text, "")...)
		slowest = max(slowest, m.page.Wait(10*time.Second, found))
	}
	release := m.page.MouseDown("#list a[href='#/rooms/duty']", 0)
	title := m.page.Eval("document.title")
	m.pipe("bob", "certs", "one more")
	m.page.Wait(10*time.Second, fmt.Sprintf("document.title !== %q", title))
	release()
	m.page.Wait(5*time.Second, `location.hash === "#/rooms/duty"`)
	m.openRoom("duty")
	find("#seek", "m203", `[...document.querySelectorAll("#list a")].map(a => a.innerText).join() === "team203"`)
	m.page.Eval(`(e => { e.value = ""; e.dispatchEvent(new Event("input")); })(document.querySelector("#seek"))`)
	m.page.Click("#add")
	find("dialog [name=user]", "user-48", `[...document.activeElement.list.options].some(o => o.value === "user-486")`)
	m.page.Press("Escape")
	m.navigate("people", `/^1 to 25 of 5\d\d$/.test(document.querySelector("#users .pager .soft")?.textContent)`)
	find("#users-search", "r-486", `[...document.querySelectorAll("#users tbody a")].map(a => a.innerText).join() === "user-486"`)
	m.page.Click("#invite")
	find(".ask [type=search]", "m203", `document.querySelector("#invite-rooms").innerText.match(/team\d+/g).join() === "team203"`)
	m.screenshot(m.page, "invite", 800)
	m.page.Eval(`document.querySelector("dialog[open]").close()`)
	return "found at most " + slowest.Round(time.Millisecond).String() + " after the last key"
}

// checkBusyRoom checks that a busy room does not freeze the UI, and that neither its memory nor that of
// unibusctl grows with the messages. BenchmarkUI measures the frames.
func (m *monthSuite) checkBusyRoom() string {
	const all, first = 20_000, 2_000
	browser.Navigate(m.bobPage, "people") // his browser would be on another machine
	m.openRoom("office")
	room := m.OpenRoom(m.t, m.bob, "office")
	watchFrames(m.page)
	var longest, took time.Duration
	var heap, resident [2]int
	for i, part := range [][2]int{{0, first}, {first, all}} { // between them the page stops, to collect its garbage
		began := time.Now()
		frozen := fillRoom(m.t, m.page, room, part[0], part[1])
		took += time.Since(began)
		kB, err := cluster.ProcessMemoryKiB(m.aliceProcess.Pid, "VmRSS")
		if err != nil {
			m.t.Fatal(err)
		}
		longest, heap[i], resident[i] = max(longest, frozen), m.page.HeapBytes(), int(kB)<<10
	}
	if longest > 5*time.Second {
		m.t.Error("a busy room freezes the page")
	}
	if kept, ok := m.page.Eval(`document.querySelectorAll("#said article").length`).(float64); !ok || kept > 600 || heap[1] > heap[0]+1<<20 || resident[1] > resident[0]+16<<20 {
		m.t.Errorf("memory grows with what is said: the page has %v messages", kept)
	}
	return fmt.Sprintf("%d messages in %s, at most %s between two frames. After %d and after all, the page holds %d and %d KB, its unibusctl %d and %d MB",
		all, took.Round(time.Second), longest.Round(time.Millisecond), first, heap[0]>>10, heap[1]>>10, resident[0]>>20, resident[1]>>20)
}

// checkAlertsResolved checks that the alert banner disappears when each sender has resolved its alerts.
func (m *monthSuite) checkAlertsResolved() string {
	const advisory = `{"action":%q,"alert":{"state":%q,"html_url":"https://github.com/example/shop/security/dependabot/7","security_advisory":{"summary":"Path traversal in tar","severity":"high"}},"repository":{"full_name":"example/shop"},"sender":{"login":"github"}}`
	m.post(m.secrets["github"], "", fmt.Sprintf(advisory, "created", "open"))
	m.page.Wait(10*time.Second, `document.querySelector("#fires").innerText.includes("Path traversal in tar")`)
	began := time.Now()
	m.post(m.secrets["github"], "", fmt.Sprintf(advisory, "fixed", "fixed"))
	m.send("resolved", "")
	m.page.Wait(10*time.Second, `document.querySelector("#fires").hidden`)
	return "all is gone after " + since(began)
}
