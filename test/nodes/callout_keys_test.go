package nodes

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/internal/health/condition"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A node fails /healthz while its server and auth service have different callout keys, and the other nodes don't. A
// rotation of those keys never looks like that. The test logins appear neither as rejected logins nor in the audit log.
func TestWrongCalloutKeysFailHealthz(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	user := w.AddUser("ann")
	rotateCalloutKeys(t, w)

	issuer, err := nkeys.CreateAccount(nkeys.AlgEd25519)
	team.NoError(t, err)
	xkey, err := nkeys.CreateCurveKeys(nkeys.AlgX25519)
	team.NoError(t, err)
	issuerPublic, _ := issuer.PublicKey()
	xkeyPublic, _ := xkey.PublicKey()
	xkeySeed, _ := xkey.Seed()

	accountsConf := []string{"nats/conf.d/accounts.conf"}
	serverXkey := keyEdit{accountsConf, `xkey: +"X\w+"`, fmt.Sprintf("xkey: %q", xkeyPublic)}
	for _, tt := range []struct {
		name     string
		edit     keyEdit
		restarts cluster.Service
	}{
		// An auth service has a second set of keys for rotations, and doesn't start with a wrong issuer.
		{"the auth service's xkey", keyEdit{[]string{"creds/xkey.nk", "creds/xkey-next.nk"}, `SX\w+`, string(xkeySeed)}, cluster.Authcallout},
		{"the server's issuer", keyEdit{accountsConf, `issuer: +"A\w+"`, fmt.Sprintf("issuer: %q", issuerPublic)}, cluster.NATS},
		{"the server's xkey", serverXkey, cluster.NATS},
	} {
		restart := func() {
			w.Term(2, tt.restarts)
			w.StartNode(2, tt.restarts)
		}

		undo := tt.edit.apply(t, w.Etc(2))
		restart()
		cluster.WaitFor(t, time.Minute, "n2 to report "+tt.name, func() error { return wantKeysBlamed(w, 2) })
		cluster.Hold(t, 15*time.Second, "only n2 to keep reporting "+tt.name, func() error { return wantKeysBlamed(w, 2) })

		undo()
		restart()
		w.WaitHealthy(time.Minute)
		w.WaitForLogin(user, 2)
	}

	// Without its own auth service, the node learns of its server's wrong key from the other two.
	serverXkey.apply(t, w.Etc(2))
	w.Term(2, cluster.Authcallout, cluster.NATS)
	w.StartNode(2, cluster.NATS)
	cluster.WaitFor(t, time.Minute, "n2 to report the key without its auth service", func() error { return wantKeysBlamed(w, 2) })

	for _, command := range []string{"conn problems --json", "audit list --json"} {
		if r := w.CLI(strings.Fields(command)...); r.Code != 0 || strings.Contains(r.Stdout, "probe") || strings.Contains(r.Stdout, `"deny"`) {
			t.Errorf("%s shows a test login: %+v", command, r)
		}
	}
}

// keyEdit replaces a key in some of a node's files.
type keyEdit struct {
	files                []string
	pattern, replacement string
}

// apply makes the edit in the configuration directory etc, and returns a function that restores the files.
func (e keyEdit) apply(t *testing.T, etc string) (undo func()) {
	t.Helper()
	originals := map[string][]byte{}
	for _, file := range e.files {
		path := filepath.Join(etc, file)
		text, err := os.ReadFile(path)
		team.NoError(t, err)
		originals[path] = text
		team.NoError(t, os.WriteFile(path, regexp.MustCompile(e.pattern).ReplaceAll(text, []byte(e.replacement)), 0o600))
	}

	return func() {
		for path, text := range originals {
			team.NoError(t, os.WriteFile(path, text, 0o600))
		}
	}
}

// wantKeysBlamed returns an error unless the given node, and no other, fails /healthz because of its callout keys.
func wantKeysBlamed(w *team.World, node int) error {
	for _, i := range w.Nodes() {
		health, err := w.Healthz(w.T.Context(), i)
		isBlamed := health.Status == "unavailable" && condition.Has(health.Conditions, condition.AuthCalloutKeys)
		if isBlamed != (i == node) {
			return errors.Join(fmt.Errorf("n%d reports %+v", i, health), err)
		}
	}
	return nil
}

// rotateCalloutKeys replaces the issuer key and the xkey one node at a time, and fails the test if any auth service
// gets a request that it can't open.
func rotateCalloutKeys(t *testing.T, w *team.World) {
	t.Helper()
	for _, stage := range []string{"trust", "issue", "retire"} {
		wantRotated(t, w, stage, "issuer", "xkey")
		team.NoError(t, w.Prepare(t.Context()))
		for _, i := range w.Nodes() {
			w.Term(i, cluster.Authcallout, cluster.NATS)
			w.StartNode(i, cluster.NATS, cluster.Authcallout)
			w.WaitHealthy(time.Minute)
		}
	}

	for _, i := range w.Nodes() {
		log, err := os.ReadFile(w.LogFile(i, cluster.Authcallout))
		team.NoError(t, err)
		if strings.Contains(string(log), "different callout keys") {
			t.Errorf("during the rotation, the auth service of n%d has reported wrong keys", i)
		}
	}
}
