package accessplan

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/record"
)

// generate_key adds a machine without an invite. A later run recognizes that machine, and does not take over another
// user with the same handle.
func TestGenerateKey(t *testing.T) {
	s, _ := testState(t)
	s.Users = append(s.Users,
		bus.UserInfo{SignPub: accessfile.GenerateKey(), Handle: "done", Role: bus.Member, Status: bus.Active, Machine: true},
		bus.UserInfo{SignPub: accessfile.GenerateKey(), Handle: "half", Role: bus.Member, Status: bus.Active},
		bus.UserInfo{SignPub: record.RandomPublicKey(), Handle: "host", Role: bus.Member, Status: bus.Active, Machine: true})
	for entry, want := range map[string]string{
		"web: {generate_key: true, machine: true}":                  "add user web as member, with a key that nobody holds; mark web as a machine; ",
		"done: {generate_key: true, machine: true}":                 "",
		"half: {generate_key: true, machine: true}":                 "mark half as a machine; ",
		"web: {machine: true}":                                      "invite web as member; ",
		"web: {generate_key: true, machine: true, status: revoked}": "",
		"bob: {generate_key: true, machine: true}":                  "error: bob already exists with their own key",
		"host: {generate_key: true, machine: true}":                 "error: host already exists with their own key",
		"gone: {generate_key: true, machine: true}":                 "error: gone is revoked permanently",
		"web: {generate_key: true}":                                 "error: generate_key needs machine: true",
		"web: {generate_key: true, machine: true, key: UA}":         "error: `key` or `generate_key`, not both",
		"web: {generate_key: true, machine: true, role: admin}":     "error: only for the role member",
	} {
		f, err := accessfile.Parse(strings.NewReader("version: 3\nusers:\n  " + entry))
		var plan Plan
		if err == nil {
			plan, err = makeTestPlan(f, s, Options{})
		}
		got := ""
		for _, step := range plan.Steps {
			got += step.Description + "; "
		}
		if problem, isError := strings.CutPrefix(want, "error: "); isError {
			if err == nil || !strings.Contains(err.Error(), problem) {
				t.Errorf("%s: %q, %v; want %s", entry, got, err, want)
			}
		} else if err != nil || got != want {
			t.Errorf("%s: %q, %v; want %q", entry, got, err, want)
		}
	}
}
