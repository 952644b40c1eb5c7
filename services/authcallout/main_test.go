package main

import (
	"regexp"
	"strings"
	"testing"

	"unibus.internal/internal/setting"
)

func TestMisspeltVariableIsLogged(t *testing.T) {
	var logs strings.Builder
	run(t.Context(), nil, func(string) string { return "" }, []string{"UNIBUS_USER_TLL=1h", "UNIBUS_MONITOR_URL=x"}, &logs)
	if got := logs.String(); strings.Count(got, "level=WARN") != 1 || !strings.Contains(got, "did you mean UNIBUS_USER_TTL?") {
		t.Error(got)
	}
}

// No flag or variable brings a secret into the log or the help, and a secret stops the service before it is used.
func TestSecretsAreNotPrinted(t *testing.T) {
	var help strings.Builder
	run(t.Context(), []string{"-help"}, func(string) string { return "" }, nil, &help)
	settings := regexp.MustCompile(`(?m)^  -(\S+).*\n.*\(\$(UNIBUS_\w+)`).FindAllStringSubmatch(help.String(), -1)
	if len(settings) != len(setting.Names("unibus-authcallout")) {
		t.Fatalf("the help has %d settings", len(settings))
	}
	const login = "tls://ann:canary@n1:x"
	dir := t.TempDir() // without keys, so that nothing starts
	for _, secret := range []string{
		"SUA" + strings.Repeat("CANARY", 9), "ubh_" + strings.Repeat("canary", 5), login,
		"-----BEGIN PRIVATE KEY-----\n" + strings.Repeat("Canary", 9) + "\n-----END PRIVATE KEY-----",
	} {
		try := func(variable string, args ...string) string {
			var out strings.Builder
			env := map[string]string{"UNIBUS_NODE": "n1", "UNIBUS_CREDS_DIR": dir, "UNIBUS_LOG_FORMAT": "json"}
			env[variable] = secret
			run(t.Context(), args, func(name string) string { return env[name] }, nil, &out)
			if strings.Contains(strings.ToLower(out.String()), "canary") {
				t.Errorf("%s %q: %s", variable, args, &out)
			}
			return out.String()
		}
		for _, s := range settings {
			name, variable := s[1], s[2]
			try(variable, "-help")
			for _, out := range []string{try(variable, "-check"), try("", "-check", "-"+name+"="+secret)} {
				if secret != login && !strings.Contains(out, "-"+name+" has a secret") {
					t.Errorf("-%s takes a secret: %s", name, out)
				}
			}
		}
		try("", "-check="+secret)
		try("", "-check", secret)
	}
}

func TestMachineSessionsFollowAShortTTL(t *testing.T) {
	parse := func(flags string) (config, error) {
		return parseConfig(strings.Fields("-node n1 "+flags), func(string) string { return "" }, new(strings.Builder))
	}
	for flags, want := range map[string]bool{
		"": false, "-user-ttl 720h": false, "-user-ttl 11h59m": true, "-machine-sessions on": true, "-user-ttl 1m -machine-sessions off": false,
	} {
		if c, err := parse(flags); err != nil || c.machineSessions != want {
			t.Errorf("%q: %v, %v", flags, c.machineSessions, err)
		}
	}
	if _, err := parse("-machine-sessions 1h"); err == nil {
		t.Error("an unknown value is accepted")
	}
}
