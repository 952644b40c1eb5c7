package programs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// These tests check what docs/programs/client-errors.md says about each library.

// persistent ends the name of a program that has the page's options for reconnecting for ever.
const persistent = "+options"

// Without any auth service, nothing closes a login that waits or a session that expires, and some libraries give up.
func TestLibrariesWithoutAuthService(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	libraries := installedLibraries(t)
	a := startAccountWith(t, withShortSessions())
	s := a.site()
	s.addWithAndWithoutOptions(libraries, a.passwordVariables())
	stopAuthServices := func() {
		s.WaitHealthy(time.Minute)
		s.startEchoes()
		for _, i := range s.Nodes() {
			s.Kill(i, cluster.Authcallout)
		}
	}
	startAuthServices := func() {
		for _, i := range s.Nodes() {
			s.StartNode(i, cluster.Authcallout)
		}
	}

	stopAuthServices()
	for _, i := range s.Nodes() {
		s.dropConnections(i)
	}
	a.outlast(90 * time.Second)
	startAuthServices()
	s.wantStopped("logins without an auth service", natsJava)

	stopAuthServices()
	a.outlast(shortSession + 60*time.Second)
	startAuthServices()
	s.wantStopped("a session's end without an auth service", natsJava, natsPy, natsPy+persistent)
}

// A refused login ends most libraries, unless they have the page's options.
func TestLibrariesAfterRefusals(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	libraries := installedLibraries(t)
	a := startAccount(t)
	a.administer("account", "grant", string(accountName), "admin") // for the probe, because a revoke ends the machine's token for good
	s := a.site()
	s.password = strings.TrimSpace(a.administer("token", "create", "--account", string(accountName)))
	s.addWithAndWithoutOptions(libraries, a.nkeyVariables())
	s.startEchoes()

	a.administer("account", "revoke", string(accountName), "app", "--yes")
	a.outlast(30 * time.Second)
	a.administer("account", "grant", string(accountName), "app", "--default")
	s.wantStopped("refused logins", natsGo, natsJS, natsJS2, natsC, natsC+persistent, natsJava, natsJava+persistent)
}

func (s *site) addWithAndWithoutOptions(libraries []library, login []string) {
	for _, l := range libraries {
		s.add(l.name, l.with(login...))
		s.add(l.name+persistent, l.with(login...).with("NATS_PERSIST=1"))
	}
}

// wantStopped fails the test unless exactly the programs with these names have not come back.
func (s *site) wantStopped(event string, names ...string) {
	s.t.Helper()
	outcomes := s.waitForOutcomes()
	var table strings.Builder
	for _, e := range s.echoes {
		got := outcomes[e.name]
		fmt.Fprintf(&table, "%-18s %s\n", e.name, got)
		if got.isBack == slices.Contains(names, e.name) {
			s.t.Errorf("after %s, %s is %s, unlike in the manual: %v", event, e.name, got, got.err)
		}
	}
	s.t.Logf("after %s:\n%s", event, &table)
}

// Each way to log in works with each library, apart from those that the page names.
func TestLoginRecipesOfLibraries(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	libraries := installedLibraries(t)
	a := startAccount(t)
	s := a.site()
	urlsWith := func(user string) string {
		return "NATS_URL=" + strings.ReplaceAll(s.URLs(s.NATSURL), "://", "://"+user+"@")
	}
	for _, recipe := range []struct {
		name      string
		variables []string
		failsWith []string
	}{
		{"password", a.passwordVariables(), nil},
		{"nkey", a.nkeyVariables(), nil},
		{"token-in-url", []string{urlsWith(a.token)}, []string{natsJS, natsJS2}},
		{"creds", []string{urlsWith(a.machine.Key().NKey()), "NATS_CREDS=" + a.writeCreds()}, []string{natsPy, natsRuby}},
	} {
		for _, l := range libraries {
			p := l.with("NATS_URL="+s.URLs(s.NATSURL), "NATS_CA="+s.CA()).with(recipe.variables...)
			isAdmitted := s.tryLogin(&echo{name: l.name + "+" + recipe.name, program: p})
			if isAdmitted == slices.Contains(recipe.failsWith, l.name) {
				t.Errorf("%s with %s: admitted is %t, unlike in the manual", l.name, recipe.name, isAdmitted)
			}
		}
	}
}

// tryLogin runs a program until it responds or is refused.
func (s *site) tryLogin(e *echo) (isAdmitted bool) {
	s.t.Helper()
	e.process = e.program.start(e.name)
	defer func() { e.stop() }()
	cluster.WaitFor(s.t, returnTimeout, "the login of "+e.name, func() error {
		hasEnded := e.hasEnded()
		if strings.Contains(strings.ToLower(e.output()), "authorization violation") {
			return nil
		}
		if hasEnded { // a busy machine can be too slow for a first login
			defer func() { e.process = e.program.start(e.name) }()
			return errors.New("it has ended:\n" + e.lastLines(12))
		}
		err := s.request(e)
		isAdmitted = err == nil
		return err
	})
	return isAdmitted
}

// writeCreds writes a creds file with the machine's seed, and the JWT of another NATS system.
func (a *account) writeCreds() (file string) {
	a.t.Helper()
	issuer, err := nkeys.CreateAccount(nkeys.AlgEd25519)
	a.must(err)
	claims, err := jwt.NewUserClaims(a.machine.Key().NKey()).Encode(issuer)
	a.must(err)
	seed, err := a.machine.Pair.Seed()
	a.must(err)
	text, err := jwt.FormatUserConfig(claims, seed)
	a.must(err)
	file = filepath.Join(a.t.TempDir(), "app.creds")
	a.must(os.WriteFile(file, text, 0o600))
	return file
}
