package accounts

import (
	"regexp"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// The commands with which admins appoint owners, and with which owners and members work inside their accounts.
func TestCommandsForAccountOwners(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLeadWorld(t, cluster.Options{Long: true, Shares: []string{"from=billing to=shop consumer=BILLS/to-shop"}})
	for _, c := range []struct {
		name string
		run  func(leadWorld)
	}{
		{"previews and lists use only open routes", leadWorld.testOwnerPreviews},
		{"workload logins", leadWorld.testOwnerWorkloads},
		{"mistakes name the flag", leadWorld.testOwnerMistakes},
		{"appointing and demoting", func(w leadWorld) { w.testAppointing("") }},
		{"appointing and demoting with --direct", func(w leadWorld) { w.testAppointing("--direct") }},
		{"a temporary owner adds a service", leadWorld.testTemporaryOwner},
		{"releasing a colleague", leadWorld.testRelease},
		{"members are told what is hidden", leadWorld.testHiddenUsers},
		{"previews show who is using a login", leadWorld.testLoginsInUse},
		{"another team's name", leadWorld.testNameOfOtherTeam},
		{"the preset for a shared consumer is suggested", leadWorld.testSharedConsumerPreset},
	} {
		t.Run(c.name, func(t *testing.T) { c.run(w.in(t)) })
	}
}

func (w leadWorld) testOwnerPreviews() {
	w.AddUser("dan")
	w.want(w.ann, 0, "account grant shop dan --read-only --dry-run", "Before: no access")
	w.want(w.ann, 0, "account grant shop dan --preset publish:orders.>", "Permissions in account shop")
	w.want(w.ann, 0, "account show shop", "dan", "delegated")
	w.want(w.ann, 0, "account list", "!Only you", "!billing")

	w.want(w.ann, 0, "token create shop-api --account shop --read-only --dry-run", "add machine user shop-api")
	_, id := w.newToken(w.ann, "token create shop-api --account shop --read-only", "with read-only access", "Inbox prefix: _INBOX.shop-api")
	w.want(w.ann, 0, "token create shop-api --account shop --dry-run", "Access, which doesn't change")
	w.newToken(w.ann, "token create shop-api --account shop --read-only", "!Added")
	w.want(w.ann, 1, "token create shop-api --account shop --full", "exists already with other permissions")
	for _, flags := range []string{"", "--account shop", "--user shop-api"} {
		w.want(w.ann, 0, "token list "+flags, id)
	}

	w.want(w.ann, 0, "invite create shop-erin --account shop --dry-run", "create an invite")
	var created struct{ Invite bus.InviteInfo }
	decode(w.t, w.want(w.ann, 0, "invite create shop-erin --account shop --json"), &created)
	w.want(w.ann, 0, "invite list --account shop", created.Invite.ID)
	w.want(w.Admin, 0, "invite list --account shop", created.Invite.ID)
	w.want(w.Admin, 0, "invite list --account billing", "!"+created.Invite.ID)
	w.want(w.ann, 0, "invite show "+created.Invite.ID, "shop-erin", "ann")
	w.want(w.ann, 0, "invite withdraw --yes "+created.Invite.ID)
	w.wantNoDeniedRequests("ann")
}

func (w leadWorld) testOwnerWorkloads() {
	issuer := external.StartIssuer(w.t)
	w.admin("issuer", "add", "ci", issuer.URL, "--keys", issuer.KeysFile)
	w.want(w.ann, 0, "issuer list", issuer.URL, "!fetched", "!pasted")

	const create = "workload create shop-web main --account shop --claim sub=web --issuer "
	w.want(w.ann, 1, create+"typo", "there is no issuer typo", "!Added")
	audience := regexp.MustCompile(`Audience: (\S+)`).FindStringSubmatch(w.want(w.ann, 0, create+"ci", "Added machine user shop-web", "Audience: "))[1]
	w.waitForNewTokens("shop-web")
	w.want(w.ann, 0, "workload list", "shop-web", audience)
	w.want(w.ann, 0, "workload show shop-web main", audience)

	token := issuer.Token(audience, external.Claims{"sub": "web"})
	w.want(w.ann, 0, "workload test "+w.writeFile("good", token), "main of shop-web")
	w.want(w.ann, 1, "workload test "+w.writeFile("bad", issuer.Token(audience, external.Claims{"sub": "other"})), "is refused")
	w.connect(token)
	w.wantText(w.decline("workload revoke shop-web main --identity "+w.ann.SeedFile(w.t)), "workload login main is in use")
	w.want(w.ann, 0, "workload revoke shop-web main --yes")
	w.wantNoDeniedRequests("ann")
}

func (w leadWorld) testTemporaryOwner() {
	onCall := w.granted("on-call", "--owner", "--expires", "2h")
	w.want(onCall, 0, "token create shop-oncall --account shop --expires 10m --dry-run")
	secret, _ := w.newToken(onCall, "token create shop-oncall --account shop --expires 10m", "ends with your ownership")
	w.connect(secret).Close()
}

func (w leadWorld) testOwnerMistakes() {
	w.want(w.ann, 2, "invite create shop-fay", "--account shop")
	w.want(w.ann, 1, "invite create shop-fay --account billing", "--account shop")
	w.want(w.ann, 1, "invite create shop-fay --account shop --role admin", "only an admin")
	for _, line := range []string{"invite create fay --account shop", "token create fay --account shop"} {
		for _, flag := range []string{"", " --dry-run"} {
			w.want(w.ann, 1, line+flag, "shop-")
		}
	}
	w.want(w.ann, 1, "token create billing-x --account billing", "an owner of account billing")
	w.want(w.ann, 1, "token create shop-site --account shop --leaf --out "+w.t.TempDir()+"/site", "only an admin", "!Added")
	w.want(w.ann, 1, "account grant shop nobody", "no user nobody", "!Try: unibusctl user list")

	w.waitForText(w.ann, "audit list", "account.grant")

	both := w.granted("both", "--owner")
	w.admin("account", "grant", "billing", "both", "--owner")
	w.want(both, 2, "audit list", "choose one with --account")
	_, id := w.newToken(both, "token create billing-job --account billing")
	w.want(both, 0, "token list", id)
	w.want(w.ann, 0, "token list", "!"+id)
}

// testAppointing runs an admin's commands with mode, which is a global flag or "".
func (w leadWorld) testAppointing(mode string) {
	suffix := map[string]string{"": "1", "--direct": "2"}[mode]
	admin := func(code int, line string, words ...string) {
		w.t.Helper()
		w.want(w.Admin, code, mode+" "+line, words...)
	}

	lead := w.AddUser("lead" + suffix)
	admin(2, "account grant shop "+lead.Name+" --owner --read-only", "--owner can't be combined")
	admin(0, "account grant shop "+lead.Name+" --owner --dry-run", "After: owner", "consumer BILLS/to-shop from account billing")
	admin(0, "account grant shop "+lead.Name+" --owner", "consumer BILLS/to-shop from account billing")
	admin(0, "user show "+lead.Name, "owner")

	colleague := w.granted("colleague"+suffix, "--read-only").Name
	w.want(lead, 1, "account grant shop "+colleague+" --full")
	admin(0, "account grant shop "+colleague+" --delegate")
	admin(0, "user show "+colleague, "delegated")
	w.want(lead, 0, "account grant shop "+colleague+" --full")
	admin(0, "account grant shop "+colleague+" --read-only", "--delegate")

	service := "service" + suffix
	w.newToken(w.Admin, "token create "+service+" --account shop")
	w.want(lead, 1, "token create "+service+" --account shop")
	admin(1, "user set "+colleague+" --home shop --dry-run")
	admin(0, "user set "+service+" --home shop --dry-run", "home: none becomes shop")
	admin(0, "user set "+service+" --home shop")
	_, id := w.newToken(lead, "token create "+service+" --account shop", "!Added")

	w.invite(lead, "shop-invitee"+suffix, "--read-only")
	admin(0, "account grant shop "+lead.Name+" --full", "unibusctl token rotate "+id, "this user invited shop-invitee"+suffix,
		"unibusctl account revoke shop USER", "!credential create", "!--machine")
	w.want(lead, 1, "token create "+service+" --account shop", "only an admin or an owner")
}

func (w leadWorld) testRelease() {
	w.invite(w.ann, "shop-gus", "--read-only")
	var shown struct{ User bus.UserDetail }
	decode(w.t, w.admin("user", "show", "shop-gus", "--json"), &shown)

	w.want(w.ann, 0, "conn problems --account shop", "!unibusctl join")
	w.want(w.Admin, 1, "account grant billing shop-gus")
	w.want(w.Admin, 2, "user set shop-gus --no-home", "needs the public key")
	w.want(w.Admin, 0, "user set "+shown.User.NKey+" --no-home", "shop-gus was invited by ann")
	w.want(w.Admin, 0, "account grant billing shop-gus")
}

func (w leadWorld) testHiddenUsers() {
	limited := w.granted("limited", "--preset", "publish:orders.>")
	for _, line := range []string{"account list", "account show shop"} {
		w.want(limited, 0, line, "Only you are shown as a user of shop", "!ann")
		w.want(w.Admin, 0, line, "!Only you")
	}
	w.want(w.granted("viewer", "--read-only"), 0, "account show shop", "ann", "limited", "!Only you")
}

func (w leadWorld) testLoginsInUse() {
	person := w.granted("hal")
	secret, id := w.token(person, "--account", "shop")
	w.login(1, tokenOf(secret))
	w.login(2, keyInShop(person))

	inUse := "login token " + id + " is in use, so this closes 1 open connection"
	w.want(w.Admin, 0, "user revoke hal --dry-run", inUse, "the key of hal is in use")
	for _, line := range []string{"user revoke hal", "account revoke shop hal"} {
		w.wantText(w.decline(line), inUse)
	}
	w.wantText(w.decline("token rotate "+id+" --overlap 0s"), "will close 1")
	w.wantText(w.decline("account grant shop hal --read-only --expires 8h"), "they lose all access to account shop")
}

func (w leadWorld) testNameOfOtherTeam() {
	w.newToken(w.Admin, "token create mailer --account shop")
	for _, flags := range []string{"", " --dry-run", " --read-only"} {
		w.want(w.Admin, 1, "token create mailer --account billing"+flags, "billing-mailer", "!account grant")
	}
}

func (w leadWorld) testSharedConsumerPreset() {
	w.AddUser("ida")
	w.want(w.Admin, 0, "account grant shop ida --preset consume:BILLS/to-shop")
	w.want(w.Admin, 0, "account show shop", "use --preset consume-shared:billing/BILLS/to-shop")
	w.want(w.Admin, 0, "account grant shop ida --preset consume-shared:billing/BILLS/to-shop",
		"can read the shared consumer billing/BILLS/to-shop", "!WARNING")
}
