package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/setting"
	"unibus.internal/services/membership/internal/api/throttle"
)

// Settings are parsed as documented, and an ambiguous value is refused at the start.
func TestConfig(t *testing.T) {
	parse := func(env map[string]string, args ...string) (config, error) {
		return parseConfig(append([]string{"-node", "n1"}, args...), func(k string) string { return env[k] }, io.Discard)
	}
	c, err := parse(nil, "-listen", "0.0.0.0:9999")
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"127.0.0.1:9999", "localhost:9999", "[::1]:9999"}; !slices.Equal(c.authorities, want) {
		t.Errorf("authorities %q, want %q", c.authorities, want)
	}
	if c.keyRate != (throttle.Rate{PerSecond: 50, Burst: 200}) || c.addressRate != (throttle.Rate{PerSecond: 200, Burst: 800}) ||
		c.maxRequests != 256 || c.proxies != nil {
		t.Errorf("defaults %+v", c)
	}
	c, err = parse(map[string]string{
		"UNIBUS_AUTHORITIES": "N1.corp.net:8470, bus.corp.net:443,[fd00::1]:8470", "UNIBUS_TRUSTED_PROXIES": "10.0.0.7/8,fd00::5",
		"UNIBUS_RATE_KEY": "5:10", "UNIBUS_RATE_ADDRESS": "0.5:1", "UNIBUS_MAX_REQUESTS": "8",
	})
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"n1.corp.net:8470", "bus.corp.net", "[fd00::1]:8470"}; !slices.Equal(c.authorities, want) {
		t.Errorf("authorities %q, want %q", c.authorities, want)
	}
	if want := []netip.Prefix{
		netip.MustParsePrefix("10.0.0.0/8"),
		netip.MustParsePrefix("fd00::5/128"),
	}; !slices.Equal(c.proxies, want) {
		t.Errorf("proxies %v, want %v", c.proxies, want)
	}
	for name, values := range map[string][]string{
		"UNIBUS_AUTHORITIES":     {"https://n1:8470", "n1:8470/v1", "user@n1", "n1:port", "a b"},
		"UNIBUS_TRUSTED_PROXIES": {"lb.corp.net", "10.0.0.0/33", "10.0.0.1:80"},
		"UNIBUS_RATE_KEY":        {"50", "50/200", "0:1"},
		"UNIBUS_RATE_ADDRESS":    {"x"},
		"UNIBUS_MAX_REQUESTS":    {"0", "-1", "many"},
		"UNIBUS_MAX_CONNECTIONS": {"-1", "many"},
		"UNIBUS_RATE_SENDER":     {"1MiB"},
		"UNIBUS_ADMIN_LISTEN":    {"0.0.0.0:9470", ":9470"},
		"UNIBUS_LEASE":           {"11s", "0"},
	} {
		for _, v := range values {
			if _, err := parse(map[string]string{name: v}); err == nil {
				t.Errorf("%s=%s was taken", name, v)
			}
		}
	}
	if _, err := parse(nil, "stray"); err == nil || !strings.Contains(err.Error(), "stray") {
		t.Errorf("a stray argument: %v", err)
	}
}

// systemd must not kill a service that still answers 503 for a long drain delay.
func TestLongDrainExtendsStopTimeout(t *testing.T) {
	got := stoppingNotification(config{drainDelay: 2 * time.Minute, lease: 10 * time.Second})
	if want := "STOPPING=1\nEXTEND_TIMEOUT_USEC=150000000"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// An expiry that is recorded but not confirmed is logged, and retried until it is confirmed. The View
// returns the expired membership only once.
func TestMembershipExpiryIsRetriedUntilConfirmed(t *testing.T) {
	var logs strings.Builder
	at := time.Date(2027, 1, 1, 6, 0, 0, 0, time.UTC)
	answers := []struct {
		change bus.Change
		err    error
	}{{change: bus.Change{Unproven: []string{"n3"}}}, {err: errors.New("no quorum")}, {change: bus.Change{Verified: true}}}
	tries := 0
	ends := membershipExpirer{
		slog.New(slog.NewTextHandler(&logs, nil)),
		func(context.Context, access.ExpiredMembership) (bus.Change, error) {
			tries++
			return answers[tries-1].change, answers[tries-1].err
		},
		map[access.ExpiredMembership]time.Time{},
	}
	ended := []access.ExpiredMembership{{Room: "ops", At: at}}
	ends.expireAndConfirm(t.Context(), ended, at.Add(time.Second))
	if !strings.Contains(logs.String(), "unproven=[n3]") {
		t.Errorf("the log says %q", logs.String())
	}
	for second := 2; second < 60; second++ {
		ends.expireAndConfirm(t.Context(), nil, at.Add(time.Duration(second)*time.Second))
	}
	if tries != 3 || len(ends.unconfirmed) > 0 {
		t.Errorf("%d tries, and %d are left", tries, len(ends.unconfirmed))
	}
}

// With UNIBUS_LOG_FORMAT=json every line is JSON, from the first one on. A value that
// earlier releases have ignored stops no service.
func TestLogFormat(t *testing.T) {
	for value, want := range map[string]string{"json": `"level":"ERROR"`, "JSON": `"level":"ERROR"`, "text": "level=ERROR", "": "level=ERROR", "xml": "level=WARN"} {
		var logs strings.Builder
		getenv := func(k string) string { return map[string]string{"UNIBUS_LOG_FORMAT": value}[k] }
		if code := run(t.Context(), nil, getenv, nil, &logs); code != exitConfig || !strings.Contains(logs.String(), want) ||
			!strings.Contains(logs.String(), "no name") {
			t.Errorf("%q: exit %d, %s", value, code, logs.String())
		}
	}
}

func TestMisspeltVariableIsLogged(t *testing.T) {
	var logs strings.Builder
	run(t.Context(), nil, func(string) string { return "" }, []string{"UNIBUS_MAX_WEBSOCKET=0", "UNIBUS_LEASE=5s"}, &logs)
	if got := logs.String(); strings.Count(got, "level=WARN") != 1 || !strings.Contains(got, "did you mean UNIBUS_MAX_WEBSOCKETS?") {
		t.Error(got)
	}
}

// No flag or variable brings a secret into the log or the help, and a secret stops the service before it is used.
func TestSecretsAreNotPrinted(t *testing.T) {
	var help strings.Builder
	run(t.Context(), []string{"-help"}, func(string) string { return "" }, nil, &help)
	settings := regexp.MustCompile(`(?m)^  -(\S+).*\n.*\(\$(UNIBUS_\w+)`).FindAllStringSubmatch(help.String(), -1)
	if len(settings) != len(setting.Names("unibus-membership")) {
		t.Fatalf("the help has %d settings", len(settings))
	}
	const login = "tls://ann:canary@n1:x"
	dir := t.TempDir() // without keys and certificates, so that nothing starts
	for _, secret := range []string{
		"SUA" + strings.Repeat("CANARY", 9), "ubh_" + strings.Repeat("canary", 5), login,
		"-----BEGIN PRIVATE KEY-----\n" + strings.Repeat("Canary", 9) + "\n-----END PRIVATE KEY-----",
	} {
		try := func(variable string, args ...string) string {
			var out strings.Builder
			env := map[string]string{"UNIBUS_NODE": "n1", "UNIBUS_CREDS_DIR": dir, "UNIBUS_API_CERT": dir, "UNIBUS_LOG_FORMAT": "json"}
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
				if secret != login && name != "stop-server" && !strings.Contains(out, "-"+name+" has a secret") {
					t.Errorf("-%s takes a secret: %s", name, out)
				}
			}
		}
		try("", "-check="+secret)
		try("", "-check", secret)
	}
}

func TestStoreCommandsPrintNoSecret(t *testing.T) {
	seed := "SUA" + strings.Repeat("CANARY", 9)
	dir := t.TempDir()
	for _, args := range [][]string{
		{seed},
		{"check", "-dir", seed},
		{"check", "-report", seed},
		{"check", "-thorough", seed},
		{"mark", "-dir", dir, "-report", dir + "/report.json", seed},
	} {
		var out strings.Builder
		if code := runStore(t.Context(), args, &out, &out); code == 0 || strings.Contains(out.String(), "CANARY") {
			t.Errorf("%q: exit %d, %s", args, code, &out)
		}
	}
}

// With every WebSocket taken on three nodes, the shipped proxy still has room for API calls and webhooks.
func TestProxyHasRoomBesideWebSockets(t *testing.T) {
	c, err := parseConfig([]string{"-node", "n1"}, func(string) string { return "" }, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile("../../deploy/haproxy/haproxy.cfg")
	if err != nil {
		t.Fatal(err)
	}
	_, setting, _ := strings.Cut(string(text), "\n  maxconn ")
	var limit int
	if _, err := fmt.Sscan(setting, &limit); err != nil || limit < 3*(c.maxWebSockets+c.maxRequests) {
		t.Errorf("maxconn is %d: %v", limit, err)
	}
}
