package accessplan

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/record"
)

// The installation site has moved into the account app, with worker and device. A file is refused if it would join another
// installation with that one, and a later plan for site ends the access of those whom it lacks.
func TestInstallationsStayApart(t *testing.T) {
	s, keys := testState(t)
	device := record.RandomPublicKey()
	formerKey := record.RandomPublicKey()
	s.Users = append(s.Users,
		bus.UserInfo{SignPub: accessfile.GenerateKey(accessfile.KeyPrefixOf("site")...), Handle: "worker", Role: bus.Member, Status: bus.Active, Machine: true},
		bus.UserInfo{SignPub: formerKey, Handle: "device", Role: bus.Member, Status: bus.Revoked, Machine: true},
		bus.UserInfo{SignPub: device, Handle: "device", Role: bus.Member, Status: bus.Active, Machine: true})
	for account, handles := range map[bus.AppAccount][]bus.Handle{
		"app": {"worker", "device", "bob"}, "empty": {"root"}, "office": {"bob"}, "plant": {"device"},
	} {
		for _, h := range handles {
			g := bus.GrantInfo{
				Handle:  h,
				Account: account,
				Mode:    bus.AccountFull,
			}
			s.Grants = append(s.Grants, g)
		}
	}
	const site = "site: {accounts: [app]}"
	leaving := func(key string) string { return "site: {accounts: [app], left_out: [" + key + "]}" }
	for _, c := range []struct{ name, installations, account, users, want string }{
		{"again", site, "app", "worker device=", "0 steps|!in use"},
		{"a new user", site, "app", "worker device= hr", "add user hr|!suspend"},
		{"same account", "pay: {accounts: [app]}", "app", "hr", "refused|account app is in use by bob, device, worker|--rename"},
		{"a common key", "pay: {accounts: [app]}", "app", "hr device=", "refused|in use by worker"},
		{"an account of people", "pay: {accounts: [office]}", "office", "hr", "refused|account office is in use by bob|--merge office"},
		{"an account of kept keys", "pay: {accounts: [plant]}", "plant", "hr", "refused|account plant is in use by device"},
		{"merged on purpose", "pay: {accounts: [plant], merge: [plant]}", "plant", "hr", "add user hr|!suspend|!revoke"},
		{"merged in one run", site + ", xpay: {accounts: [app], merge: [app]}", "app", "worker device=", "0 steps"},
		{"a kept key in app", site, "app", "worker hr", "refused|in use by device"},
		{"same machine", "pay: {accounts: [empty]}", "empty", "worker", "refused|has worker from another installation|--rename"},
		{"both in one run", site + ", pay: {accounts: [app]}", "app", "worker device=", "refused|two installations"},
		{"renamed", "pay: {accounts: [empty]}", "empty", "hr", "add user hr|!suspend|!revoke"},
		{"joined on purpose", "", "app", "worker hr", "add user hr"},
		{"deleted", site, "app", "device=", "1 steps|suspend worker"},
		{"revoked", leaving(device.NKey()), "app", "worker", "1 steps|suspend device"},
		{"revoked, and has rotated", leaving(formerKey.NKey()), "app", "worker", "1 steps|suspend device"},
		{"revoked, and reissued", leaving(device.NKey()), "app", "worker device", "refused|must not work any more"},
		{"the key of a person", leaving(keys["bob"]), "app", "worker device=", "0 steps"},
		{"no key", leaving("U"), "app", "worker device=", "refused|left_out"},
		{"unknown", site, "app", "worker", "0 steps|also in use by device"},
		{"in another account", "site: {accounts: [app, empty]}", "empty", "worker device=", "revoke account app of worker|revoke account app of device"},
	} {
		var users, grants []string
		for word := range strings.FieldsSeq(c.users) {
			login := "generate_key: true"
			h, keepsKey := strings.CutSuffix(word, "=")
			if keepsKey {
				login = "key: " + device.NKey()
			}
			users = append(users, h+": {machine: true, "+login+"}")
			grants = append(grants, h+": full")
		}
		f, err := accessfile.Parse(strings.NewReader(fmt.Sprintf("version: 3\nusers: {%s}\naccounts: {%s: {users: {%s}}}\ninstallations: {%s}",
			strings.Join(users, ", "), c.account, strings.Join(grants, ", "), c.installations)))
		if err != nil {
			t.Fatal(err)
		}
		plan, err := makeTestPlan(f, s, Options{})
		got := fmt.Sprint(len(plan.Steps), " steps ", plan.Notes, " warnings: ", plan.Warnings)
		for _, step := range plan.Steps {
			got += step.Description + "; "
		}
		if err != nil {
			got = "refused: " + err.Error()
		}
		for want := range strings.SplitSeq(c.want, "|") {
			if text, isForbidden := strings.CutPrefix(want, "!"); strings.Contains(got, text) == isForbidden {
				t.Errorf("%s: want %q in: %s", c.name, want, got)
			}
		}
	}
}
