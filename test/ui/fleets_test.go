package ui

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// addHosts registers n hosts, called host-0 and so on.
func (u *uiSuite) addHosts(t *testing.T, n int) {
	t.Helper()
	u.BulkLoad(func(put team.Put) {
		for i := range n {
			p := team.NewPerson(t, fmt.Sprint("host-", i))
			put(stream.Handles, p.Name, dict{"v": 1, "user": p.Key().Hex(), "handle": p.Name})
			put(stream.Users, p.Key().Hex(), record.User{
				V: record.UserVersion, Key: p.Key(), Handle: bus.Handle(p.Name), Role: bus.Member, Status: bus.Active, Machine: true,
				CreatedAt:  time.Now().UTC().Truncate(time.Millisecond),
				Enrollment: &record.Enrollment{Invite: "9f86d081884c7d65", Handle: bus.Handle(p.Name)},
			})
		}
	})
}

// An admin enrols hosts with a reusable invite, sees who is absent and what they may do, and closes a connection.
func TestUIFleets(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{})
	f.AddRoom("fleet", f.alice, bus.RoomOptions{Durable: true})
	f.AddRoom("private", f.bob, bus.RoomOptions{Durable: true, Description: markup})
	f.runAs(t, f.alice, "hook", "create", "fleet", "alertmanager")
	page, _ := f.page(t, f.alice)
	c := console{page.Tab, t}
	c.visit("fleets", "No host has joined yet.")
	f.checkLook(t, page, "fleets-empty", 500)
	c.click("#new-fleet")
	for _, field := range [][2]string{
		{"handles", "web-*"}, {"uses", "2"}, {"room", "fleet"}, {"topics", "some"}, {"subscribe", "cmd.{handle}.>"}, {"publish", "status.{handle}"},
	} {
		c.fill("dialog [name="+field[0]+"]", field[1])
	}
	c.click("dialog[open] .main")
	c.see("Each host runs this line.")
	line := regexp.MustCompile(`[^\s']+`).FindAllString(fmt.Sprint(c.Eval(`document.querySelector("dialog code").textContent`)), -1)
	c.click("dialog[open] .row .btn")
	var hosts []*team.Person
	for _, name := range []string{"web-1", "web-2"} {
		host := team.NewPerson(t, name)
		env := map[string]string{"XDG_CONFIG_HOME": filepath.Join(t.TempDir(), "config")}
		if r := f.CLIEnvironment(env, nil, append(line[1:], "--handle", name, "--out", host.SeedFile(t))...); r.Code != 0 {
			t.Fatalf("%s: %+v", line, r)
		}
		hosts = append(hosts, host)
	}
	f.WaitForLogin(hosts[0], 1)
	nc := f.ConnectNATS(t, 1, hosts[0])
	c.see("2 hosts, 1 connected, 1 absent.")
	c.wantTexts("#invites tbody tr > :nth-child(-n+5)", "web-* used up", "fleet writer, may read cmd.{handle}.> and publish status.{handle}", "2 of 2", "2", "1")
	c.wantTexts("#hosts tbody tr > :nth-child(-n+3)", "web-2", "absent", "web-*", "web-1", "connected to n1", "web-*")
	if listed := f.runAs(t, f.alice, "invite", "list"); !strings.Contains(listed, "used up") {
		t.Errorf("the command has %s", listed)
	}
	f.checkLook(t, page, "fleets", 600)

	c.visit("people/web-1", "writer, may read cmd.web-1.> and publish status.web-1")
	c.visit("people", "Invites")
	c.wantTexts("#open-invites tbody tr > :nth-child(-n+2)", "web-* (2 of 2 uses) into fleet Created by alice. Their access has no expiry.", "used up")
	page.SetViewport(browser.Phone)
	c.Wait(time.Second, `[...document.querySelectorAll("#users tbody th bdi")].filter(e => e.closest("a")).every(e => e.getClientRects().length === 1)`)
	f.checkLook(t, page, "users", 700)

	f.Connect(t, f.bob, func(c *sdk.DialConfig) { c.Name = markup })
	for range 3 {
		noFailure(t, nc.Publish(protocol.RoomSubject("fleet", hosts[0].Key(), "status.web-1"), []byte("ok")))
	}
	noFailure(t, nc.Flush())
	c.visit("connections", "web-1")
	c.wantMarkupAsText("#connections td")
	var listed bus.ConnectionList
	f.readAs(t, f.alice, &listed, "conn", "list", "--user", "web-1")
	one := listed.Connections[len(listed.Connections)-1]
	button := fmt.Sprintf("#close-%s-%d", one.Server, one.CID)
	c.wantTexts("tr:has("+button+") > :is(:nth-child(3), :nth-child(4), :nth-child(5))", "n1", one.Address, fmt.Sprintf("%d (%d B)", one.InMsgs, one.InBytes))
	f.checkLook(t, page, "connections", 500)
	other := f.ConnectRaw(1, hosts[0])
	c.click(button)
	c.confirm()
	c.wantCount(button, 0)
	team.WantOpen(t, other)

	c.visit("rooms/fleet", "All rooms")
	c.click("#all-rooms")
	c.see("2 rooms. You are in 1.")
	c.wantMarkupAsText("#directory td")
	f.checkLook(t, page, "directory", 420)
	c.visit("directory/private", "Only members see its messages")
	c.wantTexts("#directory tbody tr > *", "bob", "owner", "all")
	c.visit("directory/fleet", "may read cmd.{handle}.> and publish status.{handle}")
	c.visit("cluster", "Not checked: the queues of 1 durable room that you are not in.")

	his, _ := f.page(t, f.bob)
	browser.Navigate(his, "connections")
	his.Wait(consoleTimeout, `location.hash.startsWith("#/rooms")`)
}
