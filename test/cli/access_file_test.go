package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// `unibusctl apply` creates the users and rooms of a file. If it is killed, the same
// command continues. After that, neither the same file nor an exported one changes
// anything. Changes that take access away come first. If a test in the file fails,
// nothing is changed.
func checkApplyAndExport(t *testing.T, y *adminMode) {
	users, rooms := 24, 6
	if cluster.Full {
		users, rooms = 500, 200
	}
	dir := t.TempDir()
	write := func(name, text string) string {
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	run := func(code int, words string, args ...string) string {
		t.Helper()
		r := y.CLI(append(append([]string{}, y.flags...), args...)...)
		if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
			t.Fatalf("%v: exit %d, want %d and %q\n%s%s", args, r.Code, code, words, r.Stdout, r.Stderr)
		}
		return r.Stdout
	}
	var text strings.Builder
	text.WriteString("users:\n")
	people := []*team.Person{}
	for n := range users {
		p := team.NewPerson(t, fmt.Sprintf("file-%d", n))
		people = append(people, p)
		fmt.Fprintf(&text, "  %s: {key: %s}\n", p.Name, p.Key().NKey())
	}
	text.WriteString("  file-later: {expires: 2090-01-01}\nrooms:\n")
	for n := range rooms {
		fmt.Fprintf(&text, "  file-%d: {members: {%s: owner, %s: writer, %s: reader until 2090-01-01, file-later: reader}}\n",
			n, people[n].Name, people[(n+1)%users].Name, people[(n+2)%users].Name)
	}
	fmt.Fprintf(&text, "  file-alerts: {durable: true, members: {%s: owner}, hooks: {backup: {expires: %s}}}\n",
		people[0].Name, time.Now().AddDate(1, 0, 0).Format(time.DateOnly))
	file := write("access.yaml", text.String())
	run(0, "nothing was changed", "apply", file)
	run(1, "changes are needed", "apply", file, "--check")
	run(1, "nothing was changed", "apply", file, "--yes") // the secrets have no destination
	cmd := y.CLICommand(nil, append(append([]string{}, y.flags...), "apply", file, "--yes", "--secrets-out=-")...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, time.Minute, "the middle", func() error {
		if _, _, there := y.View.State().User(people[users/2].Key()); !there {
			return fmt.Errorf("%s is no user yet", people[users/2].Name)
		}
		return nil
	})
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
	if output := run(0, "file-later runs: unibusctl join", "apply", file, "--yes", "--secrets-out=-"); strings.Contains(output, "add user "+people[0].Name+" as ") ||
		!strings.Contains(output, "its secret, which is not shown again: ubh_") {
		t.Errorf("it began again, or made no hook:\n%s", output)
	}
	run(0, "nothing to change", "apply", file, "--yes")
	run(0, "nothing to change", "apply", file, "--check")
	run(0, "nothing to change", "apply", write("exported.yaml", run(0, "backup:", "access", "export")), "--check", "--prune")

	useExportedFeatures(t, y, people)
	exported := run(0, "Température\u00a0: {{.value}} 障害\u3000発生", "access", "export")
	if strings.Contains(exported, "file-dead") {
		t.Error("the export has an invite that nobody can use")
	}
	run(0, "nothing to change", "apply", write("whole.yaml", exported), "--check")

	run(1, "a name makes nobody an admin", "apply", write("name.yaml", "users: {file-6: {role: admin}}\n"), "--yes")
	run(1, "room file-lab names no owner", "apply", write("lab.yaml", "rooms: {file-lab: {}}\n"), "--check")
	run(1, `"file-1: can publish file-0" fails`, "apply", write("wrong.yaml",
		"users: {file-0: {status: revoked}}\nrooms: {file-0: {members: {file-1: reader}}}\ntests: {file-1: can publish file-0}\n"), "--yes")
	if u, _, _ := y.In(t).CurrentView().State().User(people[0].Key()); u.Status != bus.Active {
		t.Error("a file whose tests fail has changed something")
	}
	run(1, "would lose all their access", "apply", write("few.yaml", "users: {"+y.Admin.Name+": {role: admin}}\n"), "--yes", "--prune")
	run(1, `"file-1: cannot publish file-0" fails`, "apply", write("tested.yaml", "tests: {file-1: cannot publish file-0}\n"))
	output := run(0, "", "apply",
		write("less.yaml", "users: {file-0: {status: revoked}, file-new: {}}\nrooms: {file-0: {members: {file-1: reader}}}\n"), "--yes", "--secrets-out=-")
	if first, given := strings.Index(output, "- revoke file-0"), strings.Index(output, "+ "); first < 0 || given < first {
		t.Errorf("what takes away does not come first:\n%s", output)
	}
}

// checkExportChangesNothing checks that the exported access file describes exactly the state that earlier commands have left.
func checkExportChangesNothing(t *testing.T, y *adminMode) {
	file := filepath.Join(t.TempDir(), "exported.yaml")
	if err := os.WriteFile(file, []byte(team.MustSucceed(t, y.run("access", "export"))), 0o600); err != nil {
		t.Fatal(err)
	}
	team.MustSucceed(t, y.run("apply", file, "--check", "--prune"))
}

// unprintableText has characters that a terminal does not show as they are.
const unprintableText = "Température\u00a0: {{.value}} 障害\u3000発生 👩\u200d🔬"

// useExportedFeatures uses everything that an exported file describes, or must leave out.
func useExportedFeatures(t *testing.T, y *adminMode, people []*team.Person) {
	t.Helper()
	past := time.Now().Add(-time.Hour).UTC().Truncate(time.Millisecond)
	future := time.Now().Add(1000 * time.Hour).UTC().Truncate(time.Second)
	owner, second, third := people[0], people[1], people[2]
	root := y.API(1, y.Admin)
	change := func(c *team.Client, method, path string, body any) {
		t.Helper()
		if r := c.Do(t, method, path, body); r.Status > 299 {
			t.Fatalf("%s %s: %s", method, path, r)
		}
	}
	gone := team.NewPerson(t, "file-gone")
	y.BulkLoad(func(put team.Put) { // an expiry cannot be set in the past
		put(stream.Users, gone.Key().Hex(),
			record.User{V: record.UserVersion, Key: gone.Key(), Handle: "file-gone", Role: bus.Member, Status: bus.Active, CreatedAt: past, ExpiresAt: &past})
		put(stream.Members, "file-1."+gone.Key().Hex(),
			record.Membership{V: record.MembershipVersion, Room: "file-1", User: gone.Key(), Role: bus.Writer, Status: bus.Present, AddedAt: past, ExpiresAt: &past, Afterwards: bus.Reader})
	})
	change(root, "POST", "/v1/users", dict{"sign_pub": team.NewPerson(t, "null").Key().NKey(), "handle": "null", "role": "member"})
	change(root, "PATCH", "/v1/users/"+second.Name, dict{"expires_at": future, "budget": 3})
	change(root, "POST", "/v1/users/"+third.Name+"/suspend", nil)
	change(root, "POST", "/v1/users/"+people[3].Name+"/rotate", dict{"sign_pub": team.NewPerson(t, "x").Key().NKey()})
	change(root, "POST", "/v1/users/"+people[4].Name+"/revoke", nil)
	change(root, "POST", "/v1/rooms",
		dict{"room": "0100", "owner": owner.Name, "durable": true, "description": strings.ReplaceAll(unprintableText, "{{.value}}", "10\u00a0000 #x: 'y'")})
	change(root, "POST", "/v1/rooms/0100/hooks",
		dict{"name": "yes", "topic": "disk.full", "template": "\n " + unprintableText + "\r\n\tend\n\n", "expires_in_seconds": 90000})
	change(root, "POST", "/v1/rooms/0100/hooks", dict{"name": "block", "template": "{{.a}}:\n  {{.b}}\n"})
	change(root, "POST", "/v1/rooms", dict{"room": "file-vault", "owner": owner.Name, "encrypted": true})
	change(root, "POST", "/v1/rooms", dict{"room": "file-old", "owner": owner.Name})
	change(root, "DELETE", "/v1/rooms/file-old", nil)
	change(root, "PUT", "/v1/rooms/0100/members/"+second.Name, dict{"role": "reader"})
	change(root, "PUT", "/v1/rooms/0100/members/"+second.Name, dict{"role": "owner", "expires_at": future})
	change(y.API(1, owner), "PUT", "/v1/rooms/0100/members/"+people[5].Name, dict{"role": "writer"}) // only invited
	change(root, "POST", "/v1/invites",
		dict{"role": "admin", "handle": "file-boss", "access_until": future, "rooms": []dict{{"room": "0100", "role": "writer"}}})
	change(root, "POST", "/v1/invites", dict{"role": "member"})
	former := y.RegisterViaAPI(t, "file-former", bus.Admin)
	change(y.API(1, former), "POST", "/v1/invites", dict{"role": "member", "handle": "file-dead"})
	change(root, "PATCH", "/v1/users/file-former", dict{"role": "member"})
}
