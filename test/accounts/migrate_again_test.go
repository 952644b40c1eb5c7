package accounts

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Neither a second installation, a second plan nor a second share gives access of which nobody was told.
func TestMovesGiveNothingUnannounced(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	for _, c := range []struct {
		name  string
		check func(localCluster)
	}{
		{"users who have left", checkDepartedUsers}, // first, while they are most of the cluster's users
		{"a second installation", checkSecondInstallation},
		{"shares", checkSharesAskFirst},
	} {
		t.Run(c.name, func(t *testing.T) {
			l.t = t
			c.check(l)
		})
	}
}

func checkSecondInstallation(l localCluster) {
	t := l.t
	const conf = "jetstream: enabled\nauthorization {users: [{user: worker, password: secret}]}"
	siteConf := writeOldFile(t, t.TempDir(), "nats.conf", conf)
	payrollConf := writeOldFile(t, t.TempDir(), "nats.conf", conf)
	site := l.moveAccess(siteConf)
	before := l.run(0, "access export")
	out := t.TempDir()
	for renames, refusal := range map[string]string{
		"":                      "has worker from another installation",
		"--rename $G=payroll":   "has worker from another installation",
		"--rename worker=clerk": "account app is in use by worker",
	} {
		l.run(0, "migrate plan "+payrollConf+" --force --out "+out+" "+renames)
		if strings.Contains(renames, "payroll") {
			l.run(0, "account import "+out+"/accounts.env")
		} else {
			l.run(1, "account import "+out+"/accounts.env --yes", "account app was migrated with another plan", "--merge app")
		}
		l.run(1, "apply "+out+"/access.yaml --yes", refusal, "--rename")
		l.run(1, "migrate tokens "+out+"/access.yaml --out "+out+"/tokens", "no token was created")
	}
	l.run(0, "apply --check --prune "+writeOldFile(t, t.TempDir(), "before.yaml", before))

	l.run(0, "account remove payroll --yes") // it belongs to the plan in out
	payroll := l.moveAccess(payrollConf + " --rename $G=payroll --rename worker=clerk")
	l.run(0, "apply --check "+site.files+"/access.yaml "+payroll.files+"/access.yaml")
	worker := oldUser{name: "worker"}
	first, second := site.connect(worker), payroll.connect(worker)
	seen := subscribe(t, first, "pay.>")
	noError(t, errors.Join(second.Publish("pay.salaries", nil), second.Flush(), first.Publish("pay.own", nil)))
	if m := nextMessage(t, seen); m.Subject != "pay.own" {
		t.Errorf("the first installation gets %s", m.Subject)
	}

	writeOldFile(t, filepath.Dir(siteConf), "nats.conf", strings.Replace(conf, "worker", "successor", 1))
	l.run(0, "migrate plan "+siteConf+" --force --out "+site.files, "Who:   worker")
	l.run(0, "account import "+site.files+"/accounts.env")
	l.run(0, "apply "+site.files+"/access.yaml --yes", "suspend worker")
	token, err := os.ReadFile(site.files + "/tokens/worker.token")
	noError(t, err)
	site.wantNoAccess("", nats.Token(strings.TrimSpace(string(token))))
	payroll.connect(worker)

	third := writeOldFile(t, t.TempDir(), "nats.conf", conf)
	l.run(2, "migrate plan "+third+" --merge payroll", "names no account of this plan")
	l.moveAccess(third + " --merge app --rename worker=guest").connect(worker)
}

// checkDepartedUsers revokes, deletes and reissues creds files between two plans, and reissues one before the first.
func checkDepartedUsers(l localCluster) {
	t := l.t
	dir := t.TempDir()
	operator := newJWTSigner(t, nkeys.PrefixByteOperator)
	signer := newJWTSigner(t, nkeys.PrefixByteAccount)
	users := map[string]oldUser{}
	for _, name := range []string{"stays", "revoked", "deleted", "reissued", "reissued-later"} {
		u := newKeyUser(t, name)
		claims := jwt.NewUserClaims(u.publicKey())
		claims.Name = name
		u.jwt = signer.sign(claims)
		writeOldFile(t, dir, name+".jwt", u.jwt)
		users[name] = u
	}
	account := jwt.NewAccountClaims(signer.public)
	account.Name = "devices"
	revoke := func(name string, ago time.Duration) {
		account.RevokeAt(users[name].publicKey(), time.Now().Add(-ago))
		writeOldFile(t, dir, "account.jwt", operator.sign(account))
	}
	revoke("reissued", time.Hour)
	m := l.moveAccess(dir)
	m.wantNoAccess(users["reissued"].publicKey()+"@", users["reissued"].login())
	m.connect(oldUser{name: "reissued"}) // with its token
	departed := []string{"revoked", "deleted", "reissued-later"}
	for _, name := range departed {
		m.connect(users[name]).Close()
	}

	revoke("revoked", 0)
	revoke("reissued-later", time.Hour)
	noError(t, os.Remove(dir+"/deleted.jwt"))
	plan := "migrate plan " + dir + " --force --out " + m.files
	apply := "apply " + m.files + "/access.yaml "
	l.run(0, plan, "Who:   deleted, revoked")
	l.run(1, apply+"--yes", "reissued-later still logs in with a key that must not work", "--rename")
	l.run(0, plan+" --rename reissued-later=renewed")
	l.run(0, apply+"--yes", "suspend revoked", "suspend deleted", "suspend reissued-later")
	l.run(0, apply+"--check")
	for _, name := range departed {
		m.wantNoAccess(users[name].publicKey()+"@", users[name].login())
	}
	if !hearsItself(m.connect(users["stays"])) {
		t.Error("the remaining user has lost access")
	}
}

// wantNoAccess checks that a login is refused, or may do nothing, as that of a suspended user.
func (m move) wantNoAccess(userInfo string, login nats.Option) {
	m.t.Helper()
	nc, err := nats.Connect("tls://"+userInfo+cluster.Loopback(m.portBase), login, ignoreErrors(), nats.Timeout(patience),
		nats.RootCAs(filepath.Join(m.dir, "pki", "client-ca.crt")))
	if errors.Is(err, nats.ErrAuthorization) {
		return
	}
	noError(m.t, err)
	defer nc.Close()
	if hearsItself(nc) {
		m.t.Errorf("the login %s still has access", userInfo)
	}
}

func hearsItself(nc *nats.Conn) bool {
	sub, err := nc.SubscribeSync("echo")
	if errors.Join(err, nc.Publish("echo", nil), nc.Flush()) != nil {
		return false
	}
	pending, _, _ := sub.Pending() // the message comes before the response to the flush
	return pending > 0
}
