package accessplan

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/record"
)

// An access file changes a member's topics only if it names them.
func TestPlanOfTopics(t *testing.T) {
	host := bus.UserInfo{SignPub: record.RandomPublicKey(), Handle: "web-1", Role: bus.Member, Status: bus.Active}
	admin := bus.UserInfo{SignPub: record.RandomPublicKey(), Handle: "ann", Role: bus.Admin, Status: bus.Active}
	state := State{Now: time.Now(), Users: []bus.UserInfo{admin, host}, Rooms: []bus.RoomDetail{{
		Room: "fleet", Status: bus.RoomActive,
		Members: []bus.MemberInfo{{
			SignPub: host.SignPub, Handle: host.Handle, Role: bus.Writer, Status: bus.Present, UserStatus: bus.Active,
			Topics: &bus.TopicPermissions{Subscribe: []string{"cmd.{handle}.>", "cmd.all.>"}, Publish: []string{"status.>"}},
		}},
	}}}
	const same = "writer, subscribe cmd.{handle}.> cmd.all.>, publish status.>"
	if got := Export(state).Rooms["fleet"].Members["web-1"]; got != same {
		t.Errorf("the export has %q", got)
	}
	temporary := "writer until " + state.Now.Add(time.Hour).UTC().Format(time.RFC3339) + ", subscribe a.>\ntests:\n- web-1: "
	for entry, want := range map[string]string{
		temporary + "cannot subscribe fleet cmd.all.x": "of room fleet (subscribe a.>)",
		temporary + "can subscribe fleet cmd.all.x":    "fails",

		same:                           "",
		"writer":                       "",
		"writer, all topics":           "make web-1 writer of room fleet (all topics)",
		"reader, no topics":            "make web-1 reader of room fleet (no topics)",
		"writer, publish a":            "make web-1 writer of room fleet (publish a)",
		"owner":                        "write owner, all topics",
		"owner, subscribe a":           "an owner cannot be limited",
		"reader, publish a":            "a reader cannot publish",
		"writer,":                      "invalid topic restriction",
		"writer, subscribe":            "invalid topic restriction",
		"writer, subscribe a, b":       "invalid topic restriction",
		"writer, publish a, publish b": "invalid topic restriction",
		same + "\ntests:\n- web-1: [can subscribe fleet cmd.web-1.x, cannot subscribe fleet cmd.web-2.x, can publish fleet]": "",
		same + "\ntests:\n- web-1: can publish fleet cmd.all.x":                                                              "fails",
	} {
		f, err := accessfile.Parse(strings.NewReader("rooms:\n  fleet:\n    members:\n      web-1: " + entry))
		if err != nil {
			t.Fatal(err)
		}
		plan, err := makeTestPlan(f, state, Options{})
		got := ""
		for _, s := range plan.Steps {
			got += s.Description
		}
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) || (want == "" && got != "") {
			t.Errorf("%s: %q, want %q", entry, got, want)
		}
	}
}
