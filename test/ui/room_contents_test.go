package ui

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The pages of rooms and queues state only what is known, and give back exactly what was stored.
func TestUIRoomContents(t *testing.T) {
	tier.Long(t)
	runRoomChecks(t, []roomCheck{
		{"empty rooms", (*roomSuite).checkEmptyRooms},
		{"sending", (*roomSuite).checkSendingOnce},
		{"files", (*roomSuite).checkFileActions},
		{"encryption", (*roomSuite).checkEncryptedRoom},
		{"exact payloads", (*roomSuite).checkExactPayloads},
		{"dead letters", (*roomSuite).checkDiscarding},
		{"an early connection", (*roomSuite).checkEarlyConnection},
		{"late updates", (*roomSuite).checkLateUpdates},
	})
}

func (s *roomSuite) checkEmptyRooms(t *testing.T, owner, _ console) {
	s.AddRoom("new", s.carol, bus.RoomOptions{Durable: true})
	owner.visit("rooms/new", "No messages yet.")
	owner.say("first")
	owner.wantTexts("#note", "The room begins here.")
	owner.click("#said .hide")
	owner.confirm()
	owner.wantTexts("#note", "No messages to show.")
	owner.load("rooms/new", "No messages to show.")
	owner.say("second")
	owner.wantTexts("#note", "No earlier messages to show.")

	s.AddRoom("live", s.carol, bus.RoomOptions{})
	owner.visit("rooms/live", "No messages since unibusctl ui began.")
	owner.say("first")
	owner.wantTexts("#note, #said article p", "", "first")
}

func (s *roomSuite) checkSendingOnce(t *testing.T, owner, _ console) {
	const loseResponse = `(send => { window.fetch = (to, how) => to !== "/do/say" ? send(to, how) :
		(window.fetch = send, send(to, how).then(() => Promise.reject(Error()))); })(fetch)`
	for id, options := range map[bus.RoomID]bus.RoomOptions{"once-plain": {}, "once-durable": {Durable: true}} {
		s.AddRoom(id, s.carol, options)
		owner.openRoom(string(id))
		owner.Eval(loseResponse)
		owner.say("once")
		owner.click("#own .row .btn") // Try again
		owner.say("next")
		owner.wantTexts("#said article p", "once", "next")
	}

	// The page warns before a reload, but the user may go ahead.
	owner.Eval(`(send => { window.fetch = (to, how) => to === "/do/say" ? new Promise(() => {}) :
		send(to, how).finally(() => { window.hasSaved ||= to === "/do/draft"; }); })(fetch)`)
	owner.say("not stored")
	owner.see("Not stored yet.")
	owner.Wait(consoleTimeout, "!!window.hasSaved")
	owner.Eval(`Event.prototype.preventDefault = () => {}; window.isOld = true; location.reload(); true`)
	owner.Wait(consoleTimeout, `!window.isOld && document.querySelector("#write")?.value === "not stored"`)
}

func (s *roomSuite) checkFileActions(t *testing.T, owner, member console) {
	s.AddRoom("docs", s.carol, bus.RoomOptions{Durable: true})
	s.Join("docs", s.bob, bus.Reader)
	owner.openRoom("docs")
	for _, name := range []string{"pw.txt", "notes & more.txt"} {
		owner.Eval(chooseFileScript(name, "hunter2"))
		owner.see(name)
	}
	owner.wantTexts("#said article .file .soft", "7 B", "7 B")
	member.openRoom("docs")
	member.wantTexts("#about .files button", "notes & more.txt7 B", "pw.txt7 B")

	owner.Eval(chooseFileScript("pw.txt", "hunter2"))
	owner.see("The room already has this file")
	s.checkLook(t, s.ownerPage, "rooms-files", 560)
	owner.click("#own .btn")

	owner.click("#said .hide")
	owner.see("Also delete the file pw.txt permanently")
	s.checkLook(t, s.ownerPage, "rooms-delete-message", 560)
	owner.confirm()
	owner.wantTexts("#said .file bdi, #about .files bdi", "notes & more.txt", "notes & more.txt")

	owner.click("#about .files .delete")
	owner.see("is deleted for all members of docs")
	owner.confirm()
	member.wantTexts("#said .file .soft", "not in the room any more")
	if list, err := s.SDK(t, s.carol).Blobs(t.Context(), "docs"); err != nil || len(list.Blobs) > 0 {
		t.Errorf("the room still has %v: %v", list.Blobs, err)
	}
}

func (s *roomSuite) checkEncryptedRoom(t *testing.T, owner, member console) {
	act(s.ownerPage, "make", dict{"room": "vault", "durable": true, "encrypted": true})
	owner.openRoom("vault")
	owner.say("before he joined")
	owner.Eval(chooseFileScript("notes.txt", "secret"))
	owner.wantTexts("#said article .file .soft, #about .files small", "6 B", "6 B")
	var listed bus.BlobList
	if s.readAs(t, s.carol, &listed, "room", "files", "vault"); len(listed.Blobs) != 1 || listed.Blobs[0].Size != 6 {
		t.Errorf("the command lists %+v", listed.Blobs)
	}

	act(s.ownerPage, "add", dict{"room": "vault", "user": "bob", "role": "writer"})
	owner.see("They can't read what is sent before they accept")
	member.visit("rooms", "Invitations")
	member.click("#accept-vault")
	member.see("Compare it with other members")
	member.wantTexts("#note, .undecryptable code", "", "unibusctl room grant vault bob")
	owner.say("welcome")

	const order = "#said .undecryptable code, #said article p"
	member.wantTexts(order, "unibusctl room grant vault bob", "welcome")
	member.load("rooms/vault", "welcome")
	member.wantTexts(order, "unibusctl room grant vault bob", "welcome")
	member.Wait(consoleTimeout, `!document.querySelector("#said").innerText.includes("cannot be decrypted")`)
	s.checkLook(t, s.memberPage, "rooms-undecryptable", 560)

	downloads := t.TempDir()
	s.memberPage.SetDownloadDir(downloads)
	member.visit("rooms/vault/topics", "The newest")
	member.click("#payload-vault-3 summary")
	member.click("#payload-vault-3 .download")
	wantDownload(t, filepath.Join(downloads, "vault-3.bin"), []byte("welcome"))
}

func wantDownload(t *testing.T, path string, want []byte) {
	t.Helper()
	cluster.WaitFor(t, consoleTimeout, filepath.Base(path), func() error {
		saved, err := os.ReadFile(path)
		if err == nil && !bytes.Equal(saved, want) {
			return fmt.Errorf("got %.40q, want %.40q", saved, want)
		}
		return err
	})
}

func (s *roomSuite) checkExactPayloads(t *testing.T, owner, _ console) {
	downloads := t.TempDir()
	s.ownerPage.SetDownloadDir(downloads)
	owner.Eval(`navigator.clipboard.writeText = async text => { window.copied = text; }; true`)
	const code = "a\u202eb\r\nsee https://xn--80ak6aa92e.example/"
	fenced, binary, long := "```\r\n"+code+"\r\n```", strings.Repeat("\x00\xff", 1000), strings.Repeat("long  line\r\n", 5000)

	for id, payloads := range map[bus.RoomID][]string{"exact-durable": {fenced, binary, long}, "exact-plain": {fenced, binary}} {
		s.AddRoom(id, s.carol, bus.RoomOptions{Durable: id == "exact-durable"})
		owner.openRoom(string(id))
		room := s.OpenRoom(t, s.carol, id)
		for _, payload := range payloads {
			_, err := room.Publish(t.Context(), "text", []byte(payload))
			noFailure(t, err)
		}

		owner.wantCount("#said article", len(payloads))
		owner.wantCount("#said .fixed > button", 1) // the page has only a part of the long message
		owner.Eval("window.copied = ''")
		owner.click("#said .fixed > button")
		owner.Wait(consoleTimeout, "window.copied === "+quoteJS(code))
		owner.click("#said .download")
		wantDownload(t, filepath.Join(downloads, string(id)+"-2.bin"), []byte(binary))
		noFailure(t, os.Remove(filepath.Join(downloads, string(id)+"-2.bin")))
		if id == "exact-plain" {
			s.checkLook(t, s.ownerPage, "rooms-exact", 560)
		}

		owner.click("#view")
		for i, payload := range payloads {
			row := fmt.Sprintf("#payload-%s-%d ", id, i+1)
			owner.click(row + "summary")
			owner.click(row + ".download")
			wantDownload(t, filepath.Join(downloads, fmt.Sprintf("%s-%d.bin", id, i+1)), []byte(payload))
		}
		owner.click("#inspection .fixed > button")
		owner.Wait(consoleTimeout, "window.copied === "+quoteJS(fenced))
	}
}

func (s *roomSuite) checkDiscarding(t *testing.T, owner, _ console) {
	downloads := t.TempDir()
	s.ownerPage.SetDownloadDir(downloads)
	s.AddRoom("jobs", s.carol, bus.RoomOptions{Durable: true, Retention: bus.Retention{Jobs: true}})
	room := s.OpenRoom(t, s.carol, "jobs")
	startWorker(t, createQueue(t, room, "resize"), 1, func(*sdk.Job) string { return "no decoder" })
	for range 3 {
		publishMany(t, room, "resize", "\xff\x00%d", 1)
	}
	owner.visit("queues/jobs/resize", "has 3 dead letters.")
	owner.click(".payload summary")
	owner.click(".payload .download")
	id := fmt.Sprint(owner.Eval(`document.querySelector(".payload").id`))
	wantDownload(t, filepath.Join(downloads, strings.TrimPrefix(id, "payload-")+".bin"), []byte("\xff\x000"))
	s.checkLook(t, s.ownerPage, "rooms-dead-letters", 900)

	job := fmt.Sprint(owner.Eval(`document.querySelector("#letters tbody th").textContent`))
	owner.click("#discard-" + job)
	s.runAs(t, s.carol, "queue", "discard", "jobs", "resize", job, "--yes")
	owner.confirm()
	owner.wantTexts("#outcome p", "Discarded 0 dead letters.", "Job "+job+" had already been retried or discarded.")

	// A job that fails while the dialog is open is not among those that the user has agreed to discard.
	owner.click("#discard-all")
	owner.see("Discard 2 dead letters permanently?")
	publishMany(t, room, "resize", "later %d", 1)
	owner.see("has 3 dead letters.")
	owner.confirm()
	owner.wantTexts("#outcome p, .payload summary", "Discarded 2 dead letters.", "later 0")

	s.runAs(t, s.carol, "queue", "discard", "jobs", "resize", "--all", "--yes")
	owner.see("There are no failed jobs")
}

// checkEarlyConnection checks that a busy browser can still load a script over a connection that it opened a while ago.
func (s *roomSuite) checkEarlyConnection(t *testing.T, owner, _ console) {
	address := "127.0.0.1:" + fmt.Sprint(owner.Eval("location.port"))
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", address)
	noFailure(t, err)
	defer conn.Close() //nolint:errcheck // the test is over

	noFailure(t, conn.SetReadDeadline(time.Now().Add(8*time.Second)))
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the unused connection was closed: %v", err)
	}
}

// checkLateUpdates has the page get one event every three seconds, as over a connection that is too slow.
func (s *roomSuite) checkLateUpdates(t *testing.T, _, member console) {
	member.Eval(`(send => { window.fetch = async (to, how) => {
		const response = await send(to, how);
		if (to !== "/events") return response;
		window.fetch = send;
		const slow = new TransformStream({ async transform(chunk, out) {
			for (const line of new TextDecoder().decode(chunk).split(/(?<=\n)/)) {
				out.enqueue(new TextEncoder().encode(line));
				if (line.includes('"beat"')) await new Promise(done => setTimeout(done, 3000));
			}
		} });
		return new Response(response.body.pipeThrough(slow), response);
	}; })(fetch)`)
	member.visit("queues", "Updates reach this page late.")
	s.screenshot(s.memberPage, "rooms-late", 400)
	member.Wait(2*consoleTimeout, `!document.querySelector(".gone")`) // the page opens a new stream
}
