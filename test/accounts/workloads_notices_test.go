package accounts

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
)

// testGrantExpiry follows a workload login through the plan, the command, the audit log and the renewal.
func (w ciWorld) testGrantExpiry() {
	const login = "workload login main of expiring for account shop"
	j := w.newJob("expiring")
	file := w.writeFile("access.yaml", "version: 3\naccounts: {shop: {users: {expiring: {access: full, expires: 2099-01-01}}}}\n")
	w.run(0, "apply "+file, "ends for good at the expiry: "+login)
	w.run(0, "account grant shop expiring --expires 5s", "Ends when their access expires: "+login)
	w.waitForWords(2*time.Minute, "audit list --user expiring --action account.expire", "ended workload login main")
	w.run(0, "account grant shop expiring", login+" ended with the earlier grant", "workload show expiring main")
	w.wantRefused("a token after the renewal", tokenOf(j.token()))
}

// testAsksFirst declines each command that would end or break a login, which then still works.
func (w ciWorld) testAsksFirst() {
	j := w.newJob("asked")
	secret, id := w.token(w.Admin, "--account", "shop", "--user", "asked")
	terminal := consequenceWorld{loginWorld: w.loginWorld}
	for _, c := range []struct{ line, want string }{
		{"user suspend asked", "Ends permanently: login token " + id},
		{"user set asked --machine=false", "Ends permanently: workload login main of asked"},
		{"workload create asked main --replace --issuer ci --account shop --claim repository_id=75", "tokens have claim repository_id=75"},
		{"issuer set ci --keys " + external.StartIssuer(w.t).KeysFile, "tokens signed with key first stop working"},
	} {
		terminal.wantText(terminal.decline(c.line), c.want)
	}
	w.login(1, tokenOf(secret))
	w.login(1, tokenOf(j.token()))
}

// testRefusalsChangeNothing runs commands of several steps, of which a later one cannot be made.
func (w ciWorld) testRefusalsChangeNothing() {
	w.run(0, "credential create shipper --account shop --preset publish:orders.> --private-inbox")
	secret, _ := w.token(w.Admin, "--account", "shop", "--user", "shipper")
	const topics = " --subscribe a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p --publish a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p"
	for n := range 5 {
		w.run(0, fmt.Sprint("room create r", n))
	}
	w.run(0, "credential create limited --room r0,r1,r2,r3"+topics)
	w.run(0, "credential create roomless --account shop")
	w.run(0, "account grant shop roomless --default")
	mover := w.granted("mover")
	w.run(0, "room add r0 mover --role writer")
	w.run(0, "room create moved --owner mover")
	issuers := "version: 3\nissuers:\n"
	for n := range 500 {
		issuers += fmt.Sprintf("  i%d: {url: %q, keys: %q}\n", n, w.issuer.URL, w.issuer.KeysFile)
	}
	const patterns = "version: 3\nrooms: {r4: {members: {shipper: reader, limited: {role: reader, subscribe: [a]}}}}\n"
	before := w.admin("access", "export")
	for _, c := range []struct{ line, want string }{
		{"credential create shipper --replace --yes --account shop --allow-subscribe >", "inbox"},
		{"--direct credential create shipper --replace --yes --account shop --allow-subscribe >", "inbox"},
		{"credential create limited --replace --yes --room r0:owner", "an owner cannot be"},
		{"credential create fresh --room r0,r1,r2,r3,r4" + topics, "160 topic patterns"},
		{"room add r4 shipper roomless", "default account"},
		{"apply --yes " + w.writeFile("access.yaml", issuers), "the limit is 100"},
		{"apply --yes " + w.writeFile("access.yaml", patterns), "129 topic patterns"},
	} {
		w.run(1, c.line, c.want)
	}
	if r := w.as(mover, "room", "move", "r0", "moved"); r.Code != 1 || !strings.Contains(r.Stderr, "nothing was changed") {
		w.t.Errorf("a writer moves a room: %+v", r)
	}
	if after := w.admin("access", "export"); after != before {
		w.t.Errorf("before:\n%s\nafter:\n%s", before, after)
	}
	w.login(1, tokenOf(secret))
}

// testRecipesRecover takes the token away from the guide's programs, and then lets their machine expire.
func (w ciWorld) testRecipesRecover() {
	modules := external.InstallModules(w.t, cluster.RepositoryFile("test/programs/testdata/echo/echo.cjs"))
	j := w.newJob("patient")
	secret, _ := w.token(w.granted("caller"), "--account", "shop")
	pod := podWorld{loginWorld: w.loginWorld, tokenFile: filepath.Join(w.t.TempDir(), "token"), caller: w.startStockProgram(nats.Token(secret))}
	renew := func() {
		w.waitForNewTokens("patient")
		noError(w.t, os.WriteFile(pod.tokenFile, []byte(j.token()), 0o600))
		pod.wantAnswers()
	}
	waitForRefusals := func(reason string) {
		const enough = 18 // without its option, each library stops at a node's second refusal
		series := fmt.Sprintf(`unibus_auth_requests_total{reason=%q,result="deny"}`, reason)
		before := w.Metric(cluster.Authcallout, series)
		cluster.WaitFor(w.t, patience, "the programs to keep trying", func() error {
			if n := w.Metric(cluster.Authcallout, series) - before; n < enough {
				return fmt.Errorf("%v refusals as %s", n, reason)
			}
			return nil
		})
	}
	pod.startPrograms(modules)
	waitForRefusals("anonymous")
	renew()

	noError(w.t, os.Remove(pod.tokenFile))
	w.run(0, "conn kick patient --yes")
	waitForRefusals("anonymous")
	renew()

	w.run(0, "user set patient --expires 3s")
	waitForRefusals("expired")
	w.run(0, "user set patient --expires never")
	renew()
}
