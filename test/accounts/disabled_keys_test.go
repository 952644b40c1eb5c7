package accounts

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A disabled key works neither on NATS nor on the API, and only a new key from an admin undoes that. The machine's other logins
// keep working.
func TestDisabledKeys(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop", "billing")
	for _, c := range []struct {
		name string
		run  func(consequenceWorld)
	}{
		{"only the key and its tokens stop working", consequenceWorld.testDisablingKey},
		{"a second machine gets the same access", consequenceWorld.testMachineLikeAnother},
		{"an access file never enables a key", consequenceWorld.testDisabledKeyInAccessFile},
		{"a restore warns about keys that it may enable", consequenceWorld.testDisabledKeyInBackup},
	} {
		t.Run(c.name, func(t *testing.T) { c.run(consequenceWorld{loginWorld{s.In(t), t}, s}) })
	}
}

func (w consequenceWorld) addMachine(name string) *team.Person {
	p := w.granted(name)
	w.run(w.Admin, "user set %s --machine", name)
	return p
}

func (w consequenceWorld) showUser(name string) bus.UserDetail {
	var out struct{ User bus.UserDetail }
	decode(w.t, w.run(w.Admin, "user show %s --json", name).Stdout, &out)
	return out.User
}

func (w consequenceWorld) testDisablingKey() {
	machine := w.addMachine("orders")
	given, givenID := w.token(w.Admin, "--account", "shop", "--user", "orders")
	own, ownID := w.token(machine, "--account", "shop")
	kept := w.loginEverywhere(tokenOf(given))
	closed := append(w.loginEverywhere(keyInShop(machine)), w.login(1, tokenOf(own)), w.login(1, keyOf(machine, nil)))

	w.wantText(w.decline("user set orders --no-key"), "Ends permanently: login token "+ownID, "!"+givenID, "has 4 open connections")
	wantOutput(w.t, w.CLI("user", "set", "orders", "--no-key"), 2, "needs --yes")
	w.wantText(w.run(w.Admin, "user set orders --no-key --dry-run").Stdout, "key: enabled becomes disabled")
	team.WantOpen(w.t, closed...)

	w.run(w.Admin, "user set orders --no-key --yes")
	team.WantClosed(w.t, closed...)
	team.WantOpen(w.t, kept...)
	w.waitForOutcome("user.set --user orders", "key disabled; ended tokens "+ownID)
	w.wantRefused("the disabled key", keyInShop(machine))
	w.wantRefused("the disabled key, for the rooms", keyOf(machine, nil))
	w.wantRefused("a token that was created with the key", tokenOf(own))
	w.wantAccount("APP_shop", "the admin's token", tokenOf(given))
	next := team.NewPerson(w.t, "orders")
	for _, i := range w.Nodes() {
		w.API(i, machine).Want(w.t, http.StatusUnauthorized, "GET", "/v1/me", nil)
		w.API(i, machine).Want(w.t, http.StatusUnauthorized, "POST", "/v1/users/orders/rotate", map[string]any{"sign_pub": next.Key()})
	}
	w.run(w.Admin, "acl can-i orders publish orders.new --account shop")
	w.wantRefusal(w.Admin, "can't become an admin", "user", "set", "orders", "--role", "admin")

	w.run(w.Admin, "user rotate orders --sign-pub %s --yes", next.Key().NKey())
	w.wantAccount("APP_shop", "the new key", keyInShop(next))
}

func (w consequenceWorld) testMachineLikeAnother() {
	w.run(w.Admin, "room create builds")
	w.run(w.Admin, "credential create ci --role auditor --expires 30d --room builds:reader --subscribe done.>")
	w.run(w.Admin, "account grant shop ci --subscribe-only --max-connections 3 --expires 10d")
	w.run(w.Admin, "account grant billing ci --preset read-bucket:prices --private-inbox")
	w.wantText(w.run(w.Admin, "credential create ci-2 --like ci").Stderr, "from _INBOX.ci to _INBOX.ci-2")

	original, second := w.showUser("ci"), w.showUser("ci-2")
	sameRooms := len(second.Rooms) == 1 && second.Rooms[0].Role == bus.Reader && second.Rooms[0].Topics.String() == original.Rooms[0].Topics.String()
	if second.Role != bus.Auditor || !sameRooms || second.ExpiresAt == nil || second.ExpiresAt.After(*original.ExpiresAt) || len(second.Grants) != 2 {
		w.t.Fatalf("the copy of %+v is %+v", original, second)
	}
	for i, g := range second.Grants {
		want := original.Grants[i]
		if !g.Equal(want.For("ci-2")) || g.MaxConnections != want.MaxConnections || (g.ExpiresAt == nil) != (want.ExpiresAt == nil) {
			w.t.Errorf("the copy of %+v is %+v", want, g)
		}
	}
	w.wantRefusal(w.Admin, "can't be combined", "credential", "create", "ci-3", "--like", "ci", "--account", "shop")
	w.wantRefusal(w.Admin, "admin isn't one", "credential", "create", "ci-3", "--like", "admin")
	w.run(w.Admin, "user suspend ci")
	w.wantRefusal(w.Admin, "that user is suspended", "credential", "create", "ci-3", "--like", "ci")
}

func (w consequenceWorld) testDisabledKeyInAccessFile() {
	apply := func(text string) {
		file := filepath.Join(w.t.TempDir(), "access.yaml")
		noError(w.t, os.WriteFile(file, []byte(text), 0o600))
		w.run(w.Admin, "apply %s --yes", file)
	}
	machine := w.addMachine("reports")
	older := w.run(w.Admin, "access export").Stdout
	apply("users: {reports: {machine: true, key_disabled: true, key: " + machine.Key().NKey() + "}}")
	w.wantRefused("a key that a file has disabled", keyInShop(machine))

	apply(older)
	w.wantRefused("a disabled key after applying an older file", keyInShop(machine))
	if exported := w.run(w.Admin, "access export").Stdout; strings.Count(exported, "key_disabled: true") != 1 {
		w.t.Errorf("the export must have one disabled key:\n%s", exported)
	}
}

func (w consequenceWorld) testDisabledKeyInBackup() {
	earlier, later := w.addMachine("earlier"), w.addMachine("later")
	w.run(w.Admin, "user set earlier --no-key --yes")
	w.site.want(w.t, 0, w.site.create("keys"))
	w.run(w.Admin, "user set later --no-key --yes")
	w.wantText(w.site.want(w.t, 0, w.site.restore("keys", "--merge")).Stderr, "!enables the keys")
	w.wantRefused("a disabled key after merging an older backup", keyInShop(later))

	w.site.loseAllDisks(w.t)
	for _, flags := range [][]string{{"--dry-run"}, nil} {
		warnings := w.site.want(w.t, 0, w.site.restore("keys", flags...)).Stderr
		w.wantText(warnings, "enables the keys of these machine users", ", later", "!earlier", "user set USER --no-key")
	}
	w.wantAccount("APP_shop", "the key that was disabled after the backup", keyInShop(later))
	w.wantRefused("a key that is disabled in the backup", keyInShop(earlier))
}
