//go:build linux

package local

import (
	"errors"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// A line of the settings means the same as in nodes.env and in the pager's file, except where earlier releases
// read it differently.
func TestLinesOfSettings(t *testing.T) {
	c := configuredCluster(t)
	for line, want := range map[string]string{
		"UNIBUS_LEASE=5s":                          "5s",
		"export UNIBUS_LEASE=5s":                   "5s",
		"  UNIBUS_LEASE = 5s  \r":                  "5s",
		"; a comment\n\ufeffUNIBUS_LEASE='5s'":     "5s",
		"UNIBUS_LEASE=5s\t# it's short":            "5s",
		`UNIBUS_LEASE="5s" # was "10s"`:            "5s",
		"UNIBUS_LEASE= # the default":              "",
		`UNIBUS_STOP_SERVER="/bin/a # b"`:          "/bin/a # b",
		`UNIBUS_STOP_SERVER=/bin/a # b`:            "/bin/a # b",
		`UNIBUS_STATE_DIR=/srv/a\b#c $HOME`:        `/srv/a\b#c $HOME`,
		"HTTPS_PROXY=http://a:b#c@proxy:3128 # hq": "http://a:b#c@proxy:3128",
	} {
		must(t, c.writeFile("membership.env", []byte(line+"\n")))
		if got, err := c.Settings().readSettings(Membership); err != nil || len(got) != 1 || got[0].value != want {
			t.Errorf("%q: %+v, %v; want %q", line, got, err, want)
		}
	}
	must(t, c.writeFile("membership.env", []byte("\nUNIBUS_LEASE: 5s\n")))
	if _, err := c.Settings().readSettings(Membership); err == nil || !strings.HasSuffix(err.Error(), "membership.env:2: expected KEY=VALUE") {
		t.Errorf("a line without an equals sign: %v", err)
	}
}

func TestDoubtfulSettingsAreNamed(t *testing.T) {
	c := configuredCluster(t)
	var stderr strings.Builder
	c.Console.(*term.Console).Err = term.NewScreen(&stderr)
	must(t, c.writeFile("authcallout.env", []byte("UNIBUS_USER_TTL=1h # short\nGOMEMLIMIT=1GiB\n")))
	must(t, c.writeFile("membership.env", []byte(`UNIBUS_MAX_WEBSOCKET=0
UNIBUS_USER_TTL=1h
UNIBUS_STATE_DIR=/srv/state # new
UNIBUS_LOG_FORMAT=json UNIBUS_LEASE=5s
UNIBUS_LOG_FORMAT=text
`)))
	must(t, c.Settings().WarnAboutSettings())
	want := `:1: UNIBUS_MAX_WEBSOCKET is not a setting of unibus-membership, did you mean UNIBUS_MAX_WEBSOCKETS?
:2: UNIBUS_USER_TTL is a setting of unibus-authcallout, and not of unibus-membership
:3: # and what follows it are part of the value of UNIBUS_STATE_DIR: put the value in quotes
:4: a second setting is part of the value of UNIBUS_LOG_FORMAT: give it a line of its own
:5: UNIBUS_LOG_FORMAT is set again, so line 4 has no effect
`
	if got := strings.ReplaceAll(stderr.String(), "WARNING: "+c.Settings().SettingsFile(Membership), ""); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestLineOfABadSettingIsNamed(t *testing.T) {
	c := configuredCluster(t)
	useScript(t, c, `[ "$B" != bad ] || { echo B is wrong; exit 78; }`)
	must(t, c.writeFile("membership.env", []byte("A=good\n\nB=bad\nC=good\n")))
	for _, err := range []error{c.Settings().CheckSettings([]string{"n1/membership"}), c.Settings().CheckSettingsOfStopped()} {
		if e, ok := errors.AsType[*bus.Error](err); !ok || !strings.Contains(e.Hint, "membership.env:3") || !strings.Contains(e.Msg, "B is wrong") {
			t.Errorf("%#v", err)
		}
	}
	useScript(t, c, "echo the certificate is missing; exit 78")
	if err := c.Settings().CheckSettingsOfStopped(); err != nil {
		t.Errorf("a fault of one node keeps all from starting: %v", err)
	}
}

// The membership service gets the caller's proxy and CAs, unless its file has others, and none of the caller's UNIBUS_ variables.
func TestProxyIsPassedOn(t *testing.T) {
	c := configuredCluster(t)
	useScript(t, c, "exit 0")
	caller := map[string]string{"HTTPS_PROXY": "http://proxy:3128", "no_proxy": "n1", "SSL_CERT_FILE": "/ca", "UNIBUS_RATE_KEY": "1:1"}
	c.Console.(*term.Console).Env = func(name string) string { return caller[name] }
	must(t, c.writeFile("membership.env", []byte("SSL_CERT_FILE=/own\n")))
	cmd, err := c.serviceCommand("n1", Membership)
	must(t, err)
	for name, want := range map[string]string{"HTTPS_PROXY": "http://proxy:3128", "no_proxy": "n1", "SSL_CERT_FILE": "/own", "UNIBUS_RATE_KEY": ""} {
		if cmd.Env[name] != want {
			t.Errorf("%s=%q, want %q", name, cmd.Env[name], want)
		}
	}
}
