package accounts

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

var credentialLine = regexp.MustCompile(`^ubc_[a-z2-7]+\n$`)

// with runs unibusctl with nothing but a credential.
func (w loginWorld) with(credential string, args ...string) cluster.Result {
	env := map[string]string{"UNIBUS_CREDENTIAL": credential}
	for _, name := range []string{"UNIBUS_IDENTITY", "UNIBUS_CA", "UNIBUS_API_URL", "UNIBUS_NATS_URL", "UNIBUS_OPS_SEED"} {
		env[name] = ""
	}
	return team.RetryCommand(func() cluster.Result { return w.CLIEnvironment(env, nil, args...) })
}

func (w loginWorld) want(r cluster.Result, code int, words string) {
	w.t.Helper()
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) || strings.Contains(r.Stderr, "ubc_") {
		w.t.Fatalf("want exit code %d and %q: %+v", code, words, r)
	}
}

func (w loginWorld) createCredential(args ...string) string {
	w.t.Helper()
	text := w.admin(append([]string{"credential", "create"}, args...)...)
	if !credentialLine.MatchString(text) {
		w.t.Fatalf("stdout has %q", text)
	}
	return text
}

func (w loginWorld) user(handle string) bus.UserDetail {
	w.t.Helper()
	var out struct{ User bus.UserDetail }
	noError(w.t, json.Unmarshal([]byte(w.admin("user", "show", handle, "--json")), &out))
	return out.User
}

// A credential gives unibusctl and Go programs the access of its machine, and can be replaced, also after a failure.
func TestCredentials(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{})
	w.admin("room", "create", "builds", "--durable")
	w.admin("room", "create", "vault", "--durable", "--encrypted")
	ci := w.createCredential("ci", "--room", "builds", "--publish", "build.>", "--subscribe", ">", "--account", "shop", "--expires", "30d")
	t.Logf("a credential has %d characters", len(ci)-1)

	t.Run("unibusctl", func(t *testing.T) {
		w := w.in(t)
		if u := w.user("ci"); !u.Machine || u.Role != bus.Member || u.ExpiresAt == nil {
			t.Errorf("%+v", u)
		}
		w.want(w.with(ci, "pub", "builds", "--topic", "build.ok", "passed"), 0, "")
		w.want(w.with(ci, "pub", "builds", "--topic", "deploy", "now"), 1, "deploy")
		w.want(w.with(ci, "status"), 0, "n3")
		w.want(w.with(ci, "credential", "create", "other"), 1, "only an admin")
		handler := filepath.Join(w.Bin, "unibusctl") + " whoami"
		w.want(w.with(ci, "sub", "builds", "--from", "start", "--count", "1", "--exec", handler), 0, "room builds")
	})
	t.Run("Go", func(t *testing.T) {
		cfg, err := client.Environment(func(name string) string { return map[string]string{"UNIBUS_CREDENTIAL": ci}[name] })
		noError(t, err)
		defer cfg.API.Close()
		conn, err := client.Dial(t.Context(), cfg)
		noError(t, err)
		defer conn.Close()
		room, err := conn.Room(t.Context(), "builds")
		noError(t, err)
		_, err = room.Publish(t.Context(), "build.ok", []byte("from Go"))
		noError(t, err)

		nc, err := client.ConnectAccount(cfg, "shop")
		noError(t, err)
		defer nc.Close()
		sub, err := nc.SubscribeSync("orders.new")
		noError(t, err)
		noError(t, nc.Publish("orders.new", nil))
		_, err = sub.NextMsg(patience)
		noError(t, err)
		if nc, err := client.ConnectAccount(cfg, "billing"); err == nil {
			nc.Close()
			t.Error("it connects to an account without a grant")
		}
	})
	t.Run("mistakes change nothing", func(t *testing.T) {
		w := w.in(t)
		w.AddUser("alice")
		taken := filepath.Join(t.TempDir(), "taken")
		noError(t, os.WriteFile(taken, []byte("another secret"), 0o600))
		before := w.admin("user", "list", "--json")
		for line, words := range map[string]string{
			"ci":                               "cannot be shown again",
			"alice --replace":                  "is not a machine",
			"new --replace":                    "no user",
			"new --room biulds":                "no room biulds",
			"new --room vault":                 "is encrypted",
			"new --account shpo":               "no server has the account shpo",
			"new --expires 2020-01-01":         "an expiry is in the future",
			"new --out " + taken + "/x":        "cannot be written",
			"ci --replace --out " + taken:      "exists already",
			"ci --replace --room biulds":       "no room biulds",
			"new --room builds --publish a..b": "a..b",
		} {
			r := team.RetryCommand(func() cluster.Result { return w.CLI(strings.Fields("credential create --yes " + line)...) })
			if r.Code != 1 || r.Stdout != "" || !strings.Contains(r.Stderr, words) {
				t.Errorf("%s: want %q: %+v", line, words, r)
			}
		}
		w.want(w.CLI("credential", "create", "ci", "--replace"), 2, "needs --yes")
		if after := w.admin("user", "list", "--json"); after != before {
			t.Errorf("the users were %s, and are %s", before, after)
		}
	})
	t.Run("encrypted room", func(t *testing.T) {
		w := w.in(t)
		bot, trust := w.createCredential("bot"), filepath.Join(t.TempDir(), "trust")
		w.want(w.with(bot, "room", "check", "--trust", trust), 0, "")
		w.admin("room", "add", "vault", "bot")
		w.want(w.with(bot, "pub", "vault", "hi"), 1, "set UNIBUS_TRUST")
		w.want(w.with(bot, "pub", "vault", "hi", "--trust", trust), 0, "")
	})
	t.Run("nothing reads the output", func(t *testing.T) {
		w := w.in(t)
		r, closed, err := os.Pipe()
		noError(t, err)
		noError(t, r.Close())
		var stderr bytes.Buffer
		cmd := w.CLICommand(nil, "credential", "create", "lost", "--room", "builds")
		cmd.Stdout, cmd.Stderr = closed, &stderr
		_ = cmd.Run() // the exit code is checked below
		noError(t, closed.Close())
		w.want(cluster.Result{Code: cmd.ProcessState.ExitCode(), Stderr: stderr.String()}, 1, "repeat the command with --replace")
		w.want(w.with(w.createCredential("lost", "--room", "builds", "--replace", "--yes"), "pub", "builds", "found"), 0, "")
	})
	t.Run("admin", func(t *testing.T) {
		w := w.in(t)
		file := filepath.Join(t.TempDir(), "boss")
		w.admin("--direct", "credential", "create", "boss", "--role", "admin", "--out", file)
		w.admin("credential", "create", "boss", "--replace", "--yes", "--out", file)
		w.want(w.with(file, "invite", "create", "bob"), 0, "--ca-pin")
		w.want(w.with(file, "credential", "create", "boss", "--replace", "--yes"), 1, "cannot replace its own")
		r := w.with(file, "credential", "create", "second")
		w.want(w.with(r.Stdout, "whoami"), 0, "second")
	})
	t.Run("replace", func(t *testing.T) {
		w := w.in(t)
		before := w.user("ci")
		next := w.createCredential("ci", "--replace", "--yes")
		if u := w.user("ci"); !u.Machine || len(u.Grants) != 1 || !u.ExpiresAt.Equal(*before.ExpiresAt) {
			t.Errorf("%+v", u)
		}
		w.want(w.with(ci, "whoami"), 1, "has the credential expired, or been replaced?")
		w.want(w.with(next, "pub", "builds", "--topic", "deploy", "now"), 1, "deploy")

		w.Kill(3)
		w.WaitHealthy(time.Minute, 1, 2)
		var r cluster.Result
		cluster.WaitFor(t, 2*time.Minute, "a credential while a node is down", func() error {
			if r = w.CLI("credential", "create", "ci", "--replace", "--yes"); r.Stdout == "" {
				return bus.E(bus.Unavailable, "%s", r.Stderr)
			}
			return nil
		})
		w.want(r, 3, "keep the credential")
		w.want(w.with(r.Stdout, "pub", "builds", "--topic", "build.ok", "again"), 0, "")
		w.want(w.with(next, "whoami"), 1, "been replaced?")
	})
}
