package grants

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// No command gives what it does not name, and the screens show all that a user has. The servers decide what that is.
func TestNoCommandWidensUnnamed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Accounts: []string{"shop"}, Long: true})
	w.WriteAdminSeed(w.Admin)
	team.GrantWorld{World: w, T: t}.SetUpGroups()
	for _, c := range []struct {
		name  string
		check func(team.GrantWorld)
	}{
		{"two exceptions", checkTwoExceptions},
		{"a prolonged exception", checkProlongedException},
		{"an ended grant", checkEndedGrant},
		{"an ended membership", checkEndedMembership},
		{"too many queues", checkQueueQuota},
		{"a hidden deny", checkHiddenDeny},
		{"a renamed program", checkRenamedProgram},
		{"a stopped program", checkStoppedProgram},
		{"a former member", checkFormerMember},
		{"a renamed member", checkRenamedMember},
		{"former rights", checkFormerRights},
		{"a limit that overlaps", checkOverlappingLimit},
		{"two groups", checkTwoGroups},
	} {
		t.Run(c.name, func(t *testing.T) { c.check(team.GrantWorld{World: w.In(t), T: t}) })
	}
}

func waitForAudit(w team.GrantWorld, action, words string) {
	w.T.Helper()
	cluster.WaitFor(w.T, time.Minute, "the audit log to say "+words, func() error {
		if out := w.Want(0, "audit list --json --action "+action); !strings.Contains(out, words) {
			return fmt.Errorf("it has %s", out)
		}
		return nil
	})
}

func checkTwoExceptions(w team.GrantWorld) {
	const lasting = "; then allow publish orders.new"
	key := keyOfCredential(w, w.Want(0, "credential create twice --account shop --full --allow-publish orders.new"))
	w.Want(0, "token create --account shop --user twice")
	w.Want(0, "account grant shop twice --allow-publish orders.> --expires 2h")
	if out := w.Want(0, "account grant shop twice --full --expires 1h --json"); strings.Contains(out, `"expiring"`) || strings.Contains(out, `"narrows":true`) {
		w.T.Errorf("the second exception is said to end something: %s", out)
	}
	for _, command := range []string{"user show twice", "account show shop", "acl explain twice"} {
		w.Want(0, command, lasting)
	}
	waitForAudit(w, "account.grant", lasting)
	file := w.WriteFile(w.Want(0, "access export", "cannot state what twice has in account shop"))
	w.Want(1, "apply --check "+file, "twice")
	w.Want(0, "apply --yes --prune=1 "+file)
	w.Want(0, "apply --check "+file)
	expireGrant(w, "twice", "")
	w.WaitForRights(key, "orders.new orders.cancel")
	expireGrant(w, "twice", "")
	w.WaitForRights(key, "refused")
}

func checkProlongedException(w team.GrantWorld) {
	const grant = "account grant shop longer "
	key := keyOfCredential(w, w.Want(0, "credential create longer --account shop --full --allow-publish orders.new"))
	w.Want(0, grant+"--full --expires 1h")
	for _, flags := range []string{"--deny-publish secret --expires 5h", "--max-connections 9 --expires never", "--allow-subscribe a --expires 5h"} {
		w.Want(1, grant+flags, "their exception ends at")
	}
	w.Want(0, grant+"--expires 3h")
	expireGrant(w, "longer", "--deny-publish other")
	w.WaitForRights(key, "orders.new")

	const named = grant + "--full --deny-publish payments.new --expires never"
	w.Want(0, grant+"--full --expires 1h")
	w.Want(1, "--direct "+grant+"--deny-publish payments.new --expires never", named)
	w.Want(0, named)
	w.WaitForRights(key, "orders.new orders.cancel")
}

func checkEndedGrant(w team.GrantWorld) {
	const create, grant = "credential create ended --account shop", "account grant shop ended"
	key := keyOfCredential(w, w.Want(0, create))
	for _, end := range []string{grant + " --expires 5s", "account revoke shop ended --yes"} {
		w.Want(0, end)
		w.WaitForRights(key, "refused")
		for _, limit := range []string{" --max-connections 9", " --deny-publish a --expires 1h", " --private-inbox"} {
			w.Want(1, grant+limit, "their grant has ended", grant+" --full")
		}
		w.Want(1, create+" --replace --yes", "has ended", grant)
		w.Want(1, "--direct "+create+" --replace --yes --full", "has ended", grant)
		w.WaitForRights(key, "refused")
		w.Want(0, grant)
		w.WaitForRights(key, team.ShopSubjects)
	}
	w.Want(0, "user revoke ended --yes")
	w.WaitForRights(keyOfCredential(w, w.Want(0, create+" --replace --yes")), team.ShopSubjects)
}

func checkEndedMembership(w team.GrantWorld) {
	const create, add = "credential create left --room jobs:reader", "room add jobs left"
	w.Want(0, "room create jobs")
	w.Want(0, create)
	w.Want(0, "user revoke left --yes")
	w.Want(0, create+" --replace --yes")
	w.Want(0, add+" --role writer --expires 1h")
	w.Want(1, add+" --all-topics --expires 5h", "does not name that role", add+" --role writer --expires")
	w.Want(1, add+" --subscribe a", "give --role reader and the topics")
	w.Want(0, add+" --expires 5h")
	wantEnded := func() {
		w.WaitInRooms(w.T, "left", "")
		w.Want(1, create+" --replace --yes", "has ended", add+" --role reader")
		w.Want(1, add+" --subscribe a", "has ended", add+" --role reader")
		w.Want(1, "--direct "+add+" --all-topics", "has ended")
	}
	w.Want(0, "room remove jobs left")
	wantEnded()
	w.Want(0, add+" --role reader --subscribe a --expires 5s")
	wantEnded()
	w.Want(0, "credential create left --replace --yes")
	wantEnded()

	w.AddUser("next")
	w.Want(1, add+" next --subscribe a", "nothing was changed", "the change for left would fail")
	w.WaitInRooms(w.T, "next", "")
	w.Want(0, add)
	w.WaitInRooms(w.T, "left", "jobs:writer")
}

func checkQueueQuota(w team.GrantWorld) {
	file := "version: 3\nrooms:\n  busy:\n    durable: true\n    retention: {jobs: true}\n    members: {admin: owner}\n    queues:\n"
	for n := range 21 {
		file += fmt.Sprintf("      q%d: {}\n", n)
	}
	w.Want(1, "apply --yes "+w.WriteFile(file), "would have 21 queues, but the limit is 20")
	w.Want(1, "room show busy")
}

func checkHiddenDeny(w team.GrantWorld) {
	giveGroup(w, "subscribe-only")
	gil := w.AddMember("gil")
	w.Want(0, "account grant shop gil --deny-publish orders.cancel")
	w.Want(0, "account grant shop gil --allow-publish orders.> --expires never")
	w.WaitForRights(team.KeyOfPerson(gil), "orders.new")
}

func checkRenamedProgram(w team.GrantWorld) {
	w.Want(0, "credential create web --account shop --preset read-bucket:carts --private-inbox")
	w.Want(0, "user set web --handle front")
	export := w.Want(0, "access export", "cannot state the inbox _INBOX.web of front")
	w.Want(0, "apply --check --prune "+w.WriteFile(export))
	w.Want(0, "apply --yes "+w.WriteFile(strings.Replace(export, "read-bucket", "write-bucket", 1)))
	w.Want(0, "user show front", "write-bucket:carts, private inbox _INBOX.web")
	w.Want(0, "account grant shop front --private-inbox", "private inbox _INBOX.front")
}

func checkStoppedProgram(w team.GrantWorld) {
	key := keyOfCredential(w, w.Want(0, "credential create frozen --account shop --preset publish:orders.new"))
	w.Want(0, "account grant shop frozen --deny-publish >")
	const named = "account grant shop frozen --full --preset publish:orders.new --allow-publish payments.new --private-inbox"
	w.Want(1, "account grant shop frozen --allow-publish payments.new", "would let frozen publish to orders.new", named)
	w.Want(1, "--direct account grant shop frozen --allow-publish payments.new", named)
	w.WaitForRights(key, "")
	w.Want(0, named)
	w.WaitForRights(key, "orders.new payments.new")

	w.Want(0, "account grant shop frozen --deny-subscribe _INBOX.>")
	w.Want(0, "account grant shop frozen --preset publish:orders.cancel", "which the grant denies")
	w.Want(1, "acl can-i frozen subscribe _INBOX.frozen.a --account shop")

	w.Want(0, "credential create muted --account shop --preset serve:prices --deny-subscribe >")
	w.Want(1, "account grant shop muted --private-inbox", "would let muted subscribe to prices")
}

func checkFormerMember(w team.GrantWorld) {
	giveGroup(w, "{publish: {allow: [orders.>]}, subscribe: {allow: ['>']}}")
	dee := w.AddMember("dee")
	w.Want(0, "account grant shop dee --deny-publish orders.cancel")
	w.SignIn(dee, "staff")
	w.Want(0, "user show dee --json", "group_limits", "orders.cancel")
	w.Want(1, "account grant shop dee --deny-publish secret.>", "no lasting rights")
	w.Want(1, "account grant shop dee", "no lasting rights")
	w.WaitForRights(team.KeyOfPerson(dee), "refused")
	w.SignIn(dee, "dev")
	w.WaitForRights(team.KeyOfPerson(dee), "orders.new")
	w.Want(0, "account grant shop dee --follow-groups")
	w.WaitForRights(team.KeyOfPerson(dee), "orders.new orders.cancel")
}

// The handles are the first tokens of the subjects that WaitForRights tries.
func checkRenamedMember(w team.GrantWorld) {
	giveGroup(w, `{publish: {allow: ["{handle}.>"]}, subscribe: {allow: ['>']}}`)
	p := w.AddMember("payments")
	w.Want(1, "user set payments --handle orders", "would let them publish to orders.>", "account revoke shop payments")
	w.Want(0, "account grant shop payments --deny-publish {handle}.cancel")
	w.SignIn(p, "staff")
	w.Want(1, "user set payments --handle orders", "would lift them")
	w.SignIn(p, "dev")
	w.WaitForRights(team.KeyOfPerson(p), "payments.new")
	w.Want(0, "account revoke shop payments --yes")
	w.Want(0, "user set payments --handle orders")
	w.Want(0, "account grant shop orders --follow-groups")
	w.WaitForRights(team.KeyOfPerson(p), "orders.new orders.cancel")
}

func checkFormerRights(w team.GrantWorld) {
	giveGroup(w, "subscribe-only")
	bob, cat := w.AddMember("bob"), w.AddUser("cat")
	w.Want(0, "account grant shop bob --full --expires 1h")
	w.Want(0, "user show bob", "then subscribe-only, through a group")
	w.Want(0, "account revoke shop bob --yes")
	for _, flag := range []string{"--subscribe-only", "--full"} {
		expireGrant(w, "cat", flag)
		w.WaitForRights(team.KeyOfPerson(cat), "refused")
	}
	for _, p := range []*team.Person{bob, cat} {
		w.Want(0, "account grant shop "+p.Name, ": subscribe-only")
		w.WaitForRights(team.KeyOfPerson(p), "")
	}
}

func checkOverlappingLimit(w team.GrantWorld) {
	giveGroup(w, "full")
	eve := w.AddMember("eve")
	w.Want(0, "account grant shop eve --allow-publish *.new")
	giveGroup(w, "{publish: {allow: [orders.>]}, subscribe: {allow: ['>']}}")
	w.WaitForRights(team.KeyOfPerson(eve), "orders.new")
}

func checkTwoGroups(w team.GrantWorld) {
	const file = "version: 3\nsso: {issuer: %q, client: unibus, groups: {analysts: {}, dev: {}, staff: {}},\n" +
		"  previous: [{issuer: %q, client: unibus, same_provider: true}]}\n" +
		"accounts: {shop: {groups: {analysts: {presets: ['publish:payments.new']}, dev: {presets: ['publish:orders.new']}}}}\n"
	const loss = "a member of analysts and dev loses the grant of dev: preset publish:orders.new"
	provider := external.NewOIDCProvider(w.T)
	w.Want(0, "apply --yes "+w.WriteFile(fmt.Sprintf(file, provider.Issuer, w.Issuer())), loss)
	waitForAudit(w, "sso.set", loss)
	provider.SetNextUser(w.T, "fay", "fay", "analysts", "dev")
	w.NewNewcomer(w.T).Join(w.T, 0, "fay, member")
	waitForAudit(w, "user.sign_in", loss)
	w.Want(1, "acl can-i fay publish orders.new --account shop", "publish:payments.new")
}
