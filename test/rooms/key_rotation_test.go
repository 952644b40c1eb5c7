package rooms

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"unibus.internal/test/team"
)

// testKeyRotationAndAppointedOwners rotates users' keys and changes the owners of an encrypted room. A user
// can still read and write after a rotation, even as the only owner. All members are warned when an admin
// appoints an owner.
func (w *encryptedWorld) testKeyRotationAndAppointedOwners(t *testing.T) {
	w.WriteAdminSeed(w.Admin)
	seeds := map[*team.Person]string{}
	for _, name := range []string{"erin", "finn", "mallory"} {
		p := w.AddUser(name)
		seeds[p] = p.SeedFile(t)
	}
	person := func(name string) *team.Person {
		for p := range seeds {
			if p.Name == name {
				return p
			}
		}
		return w.Admin
	}
	run := func(who string, code int, wantText []string, args ...string) string {
		t.Helper()
		env := map[string]string{}
		if who != "" {
			env["UNIBUS_IDENTITY"] = seeds[person(who)]
		}
		r := w.CLIEnvironment(env, nil, args...)
		missing := slices.ContainsFunc(wantText, func(text string) bool { return !strings.Contains(r.Stdout+r.Stderr, text) })
		if r.Code != code || missing {
			t.Fatalf("%s: unibusctl %s: exit %d, want %d with %q:\n%s\n%s", who, strings.Join(args, " "), r.Code, code,
				wantText, r.Stdout, r.Stderr)
		}
		return r.Stdout
	}
	replace := func(who string) {
		t.Helper()
		seed, next := seeds[person(who)], filepath.Join(t.TempDir(), "new.nk")
		var made struct{ NKey string }
		noError(t, json.Unmarshal([]byte(run(who, 0, nil, "--json", "identity", "new", "--out", next)), &made))
		run(who, 0, []string{"encrypted rooms safe"}, "user", "rotate", who, "--yes", "--sign-pub", made.NKey)
		noError(t, os.Rename(next, seed))
		run(who, 0, []string{"taken over the encrypted room safe", "from the beginning"}, "room", "history", "safe")
		if _, err := os.Stat(seed + ".former"); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the old seed of %s is still there: %v", who, err)
		}
		run(who, 0, nil, "room", "pub", "safe", "by the new key of "+who)
	}
	run("erin", 0, nil, "room", "create", "safe", "--durable", "--encrypted")
	run("erin", 0, nil, "room", "pub", "safe", "from the beginning")
	replace("erin")
	run("erin", 0, nil, "room", "add", "safe", "finn")
	run("finn", 0, nil, "room", "accept", "safe")
	run("erin", 0, nil, "room", "rekey", "safe")
	run("erin", 0, nil, "room", "pub", "safe", "for finn")
	run("finn", 0, []string{"for finn"}, "room", "history", "safe")

	// An admin appoints an owner, although erin is there.
	for _, who := range []string{"erin", "finn", "mallory"} {
		run(who, 0, nil, "user", "verify", "admin", "--admin", "--yes")
	}
	run("", 0, nil, "room", "add", "safe", "mallory", "--role", "owner")
	var appointed struct{ Appointment string }
	noError(t, json.Unmarshal([]byte(run("", 0, nil, "--json", "room", "appoint", "safe", "mallory")), &appointed))
	run("mallory", 0, nil, "room", "rekey", "safe", "--appointment", appointed.Appointment)
	notified := []string{"WARNING", "admin admin has appointed", "mallory (" + person("mallory").Key().NKey(), "although erin ("}
	run("finn", 0, notified, "room", "pub", "safe", "x")
	run("finn", 0, notified[:3], "room", "history", "safe")
	run("erin", 1, []string{"an admin has appointed"}, "room", "check", "safe")
	run("erin", 0, nil, "room", "verify", "safe", "--yes")
	run("erin", 0, []string{"OK"}, "room", "check", "safe")
	if r := w.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": seeds[person("erin")]}, nil, "room", "pub", "safe",
		"x"); strings.Contains(r.Stderr, "appointed") {
		t.Errorf("erin has confirmed the room, and hears: %s", r.Stderr)
	}
}
