package programs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A service that is limited by presets works with nats.go, nats.js and the nats CLI from the settings that "token create"
// prints. If it omits the inbox prefix, unibus names that cause wherever an admin would look.
func TestLimitedServiceWorksFromPrintedSettings(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	script := nodeScript(t, "presets/presets.cjs")
	cluster.NatsCLI(t) // compiled before a cluster waits for it
	shared := startAccount(t)
	cluster.WaitFor(t, waitTimeout, "the bucket", func() error {
		bucket, err := shared.jetStream().CreateOrUpdateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "carts"})
		if err != nil {
			return err
		}
		return errorOf(bucket.PutString(t.Context(), "ann", "apples"))
	})

	t.Run("nats.go", func(t *testing.T) {
		a := shared.in(t)
		s := createLimitedService(a, "in-go")
		prefix := s.printed(a, `nats\.CustomInboxPrefix\("(.*)"\)`)
		a.must(readCart(a, s.connect(a, nats.CustomInboxPrefix(prefix)), waitTimeout))
		wantNoInboxProblem(a, s)

		if readCart(a, s.connect(a), time.Second) == nil { // this connection stays open
			t.Fatal("the service gets replies in the shared inbox")
		}
		wantInboxProblem(a, s)

		// Healthy publishers are reported in the same way, so they must not push a rejected login out of the list.
		if nc, err := nats.Connect(s.printed(a, `URL: (.*)`), nats.Token("wrong"), nats.RootCAs(s.printed(a, `CA: +(.*)`))); err == nil {
			nc.Close()
			t.Fatal("a wrong token logs in")
		}
		cluster.WaitFor(t, waitTimeout, "the rejected login before the open connection", func() error {
			problems := a.administer("conn", "problems")
			if earlier, _, found := strings.Cut(problems, "No replies:"); !found || !strings.Contains(earlier, "Refused:") {
				return errors.New(problems)
			}
			return nil
		})
	})
	t.Run("nats.js", func(t *testing.T) {
		a := shared.in(t)
		s := createLimitedService(a, "in-js")
		script.t = t
		client := script.with(s.login(a)...)
		client.with("NATS_INBOX_PREFIX="+s.printed(a, `inboxPrefix: "(.*)"`)).want("apples", "read-bucket")
		wantNoInboxProblem(a, s)

		wantFailure(a, client.start("read-bucket"))
		wantInboxProblem(a, s)
	})
	t.Run("nats CLI", func(t *testing.T) {
		a := shared.in(t)
		s := createLimitedService(a, "in-cli")
		client := natsCLI(t, s.login(a))
		get := []string{"kv", "get", "carts", "ann", "--raw"}
		client.want("apples", append(strings.Fields(s.printed(a, `nats CLI: (.*)`)), get...)...)
		wantNoInboxProblem(a, s)

		wantFailure(a, client.start(append([]string{"--timeout", "3s"}, get...)...))
		wantInboxProblem(a, s)
	})
	t.Run("proxy", func(t *testing.T) {
		a := shared.in(t)
		s := createLimitedService(a, "behind-proxy")
		file := filepath.Join(t.TempDir(), "token")
		a.must(os.WriteFile(file, []byte(s.token), 0o600))
		proxy := team.StartTokenProxy(t, a.Cluster, accountName, file)
		a.must(readCart(a, proxy.Connect(nats.CustomInboxPrefix(s.printed(a, `Inbox prefix: (\S+)\. `))), waitTimeout))

		if readCart(a, proxy.Connect(ignoreErrors()), time.Second) == nil {
			t.Fatal("the service gets replies in the shared inbox")
		}
		proxy.WaitForLog("inbox prefix")
	})
}

// limitedService is what "token create" has printed for a user who may only read the bucket carts.
type limitedService struct{ name, token, output string }

func createLimitedService(a *account, name string) limitedService {
	r := a.MustRun(a.t, "token", "create", name, "--account", string(accountName), "--preset", "read-bucket:carts")
	a.t.Log(r.Stderr)
	return limitedService{name: name, token: strings.TrimSpace(r.Stdout), output: r.Stderr}
}

// printed returns the first group of pattern in the command's output.
func (s limitedService) printed(a *account, pattern string) string {
	a.t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(s.output)
	if match == nil {
		a.t.Fatalf("token create doesn't print %s:\n%s", pattern, s.output)
	}
	return match[1]
}

func (s limitedService) login(a *account) []string {
	return []string{"NATS_URL=" + s.printed(a, `URL: (.*)`), "NATS_CA=" + s.printed(a, `CA: +(.*)`), "NATS_TOKEN=" + s.token}
}

func (s limitedService) connect(a *account, options ...nats.Option) (nc *nats.Conn) {
	options = append(options, nats.Token(s.token), nats.RootCAs(s.printed(a, `CA: +(.*)`)), ignoreErrors())
	cluster.WaitReady(a.t, waitTimeout, "a login of "+s.name, func() (err error) {
		nc, err = nats.Connect(s.printed(a, `URL: (.*)`), options...)
		return err
	})
	a.t.Cleanup(nc.Close)
	return nc
}

func ignoreErrors() nats.Option {
	return nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
}

func readCart(a *account, nc *nats.Conn, timeout time.Duration) error {
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(timeout))
	a.must(err)
	bucket, err := js.KeyValue(a.t.Context(), "carts")
	if err != nil {
		return err
	}
	entry, err := bucket.Get(a.t.Context(), "ann")
	if err == nil && string(entry.Value()) != "apples" {
		return errors.New("the cart has " + string(entry.Value()))
	}
	return err
}

func wantFailure(a *account, p *process) {
	a.t.Helper()
	if <-p.ended; p.err == nil {
		a.t.Fatalf("the service works without its inbox prefix: %s", p.output())
	}
}

func wantNoInboxProblem(a *account, s limitedService) {
	a.t.Helper()
	if problems := a.administer("conn", "problems", "--user", s.name); strings.Contains(problems, "inbox") {
		a.t.Errorf("a service that works is reported:\n%s", problems)
	}
}

func wantInboxProblem(a *account, s limitedService) {
	a.t.Helper()
	cause := "without its inbox prefix (_INBOX." + s.name + ")"
	for want, commands := range map[string][][]string{
		cause: {{"conn", "problems"}, {"user", "show", s.name}},
		"must set the inbox prefix _INBOX." + s.name: {{"logs", "--inventory", a.Inventory(), "--local", a.Dir, "--user", s.name}},
	} {
		for _, command := range commands {
			cluster.WaitFor(a.t, waitTimeout, fmt.Sprintf("%s to say %q", command, want), func() error {
				r := a.CLI(command...)
				if output := strings.Join(strings.Fields(r.Stdout+r.Stderr), " "); !strings.Contains(output, want) {
					return errors.New(output)
				}
				a.t.Log(r.Stdout, r.Stderr)
				return nil
			})
		}
	}
}
