package upgrades

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// An admin who has set up five running services is offboarded by running the steps that user revoke prints. No service is
// disconnected or has a login rejected, and afterwards none of the old credentials works on NATS or the API.
func TestOffboardingWithoutOutage(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	// rc.6 left a working key with each machine user that it added for a token.
	old := cluster.Released(t, cluster.Release11)
	world := startWithAdmin(t, cluster.Options{Bin: old, Long: true, Accounts: []string{"shop"}})
	w := offboardingWorld{team.GrantWorld{World: world, T: t}}
	ann := w.RegisterViaAPI(t, "ann", bus.Admin)
	tokens := map[string]string{"billing": w.runAs(ann, "token create billing --account shop --expires never")}

	w.Convert()
	tokens["shipping"] = w.runAs(ann, "token create shipping --account shop --name prod --expires 30d")
	orders, deploy := team.NewPerson(t, "orders"), team.NewPerson(t, "deploy")
	w.runAs(ann, "user add --handle orders --machine --sign-pub "+orders.Key().NKey())
	w.runAs(ann, "account grant shop orders --default --full --deny-publish payments.>")
	tokens["mailer"] = w.runAs(orders, "token create --account shop --expires never")
	w.runAs(ann, "user add --handle deploy --machine --role admin --sign-pub "+deploy.Key().NKey())
	tokens["search"] = w.runAs(deploy, "token create search --account shop")

	services := map[string]*runningService{"orders": w.startService("orders", team.KeyOfPerson(orders))}
	oldLogins := map[string]nats.Option{"the key of orders": team.KeyOfPerson(orders), "the key of deploy": team.KeyOfPerson(deploy)}
	for name, token := range tokens {
		id, _ := bus.LoginTokenID(token)
		services[id] = w.startService(name, nats.Token(token))
		oldLogins["the token of "+name] = nats.Token(token)
	}

	advice := team.RetryCommand(func() cluster.Result { return w.CLI("user", "revoke", "ann", "--yes") })
	t.Log(advice.Stderr)
	if advice.Code != 4 || strings.Contains(advice.Stderr, "key of machine shipping") {
		t.Fatalf("user revoke must report the known secrets, but must not list a key that token create has disabled: %+v", advice)
	}
	w.followSteps(advice.Stderr, services)
	if again := w.CLI("user", "revoke", "ann", "--yes"); again.Code != 0 || strings.Contains(again.Stderr, "WARNING") {
		t.Errorf("after following the steps: %+v", again)
	}

	for _, i := range w.Nodes() {
		for what, login := range oldLogins {
			if _, err := w.Dial(i, login); !errors.Is(err, nats.ErrAuthorization) {
				t.Errorf("%s on %s: %v", what, w.Node(i), err)
			}
		}
		for _, p := range []*team.Person{ann, orders, deploy} {
			w.API(i, p).Want(t, http.StatusUnauthorized, "GET", "/v1/me", nil)
		}
	}
	for _, s := range services {
		s.stopAndCheck()
	}
	w.WaitForRights(services["orders"].login, "orders.new orders.cancel")
}

type offboardingWorld struct{ team.GrantWorld }

// runAs runs a command as p, and returns its stdout.
func (w offboardingWorld) runAs(p *team.Person, line string) string {
	w.T.Helper()
	env := map[string]string{"UNIBUS_IDENTITY": p.SeedFile(w.T)}
	result := team.RetryCommand(func() cluster.Result { return w.CLIEnvironment(env, nil, strings.Fields(line)...) })
	return strings.TrimSpace(team.MustSucceed(w.T, result))
}

var stepPattern = regexp.MustCompile(`(?m)^ *\d\. .*: unibusctl (.*)$`)

// followSteps runs the numbered steps of advice in order. services has each service under the ID of its token, or under its
// username if it logs in with its key.
func (w offboardingWorld) followSteps(advice string, services map[string]*runningService) {
	w.T.Helper()
	var newToken string
	for _, step := range stepPattern.FindAllStringSubmatch(advice, -1) {
		command := step[1]
		words := strings.Fields(command)
		replaced := services[words[len(words)-1]]
		switch strings.Join(words[:2], " ") {
		case "token rotate":
			newToken = strings.TrimSpace(w.Want(0, command))
		case "token revoke":
			replaced.switchTo(nats.Token(newToken))
			w.Want(0, command+" --yes")
		case "credential create":
			credential, err := client.ParseCredential([]byte(w.Want(0, command)))
			team.NoError(w.T, err)
			if replaced != nil {
				replaced.switchTo(nats.Nkey(credential.Identity.Key().NKey(), credential.Identity.Sign))
			}
		default:
			w.Want(0, command+" --yes")
		}
	}
}

// runningService is an application that keeps one connection open, and also logs in again twice a second.
type runningService struct {
	w    offboardingWorld
	name string
	stop func()

	mu       sync.Mutex // held during a login, so that none is still using the old credential after switchTo
	login    nats.Option
	conn     *nats.Conn
	logins   int // with the present credential
	switches int
}

func (w offboardingWorld) startService(name string, login nats.Option) *runningService {
	w.T.Helper()
	s := &runningService{w: w, name: name, login: login, conn: w.connect(name, login)}
	ctx, cancel := context.WithCancel(w.T.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			s.logIn(n%3 + 1)
			cluster.Wait(ctx, 500*time.Millisecond)
		}
	})
	s.stop = func() { cancel(); running.Wait() }
	w.T.Cleanup(s.stop)
	return s
}

func (w offboardingWorld) connect(name string, login nats.Option) (nc *nats.Conn) {
	w.T.Helper()
	cluster.WaitFor(w.T, time.Minute, name+" to use its account", func() (err error) {
		if nc, err = w.Dial(1, login, nats.NoReconnect()); errors.Is(err, nats.ErrAuthorization) {
			w.T.Fatalf("%s is rejected", name)
		} else if err == nil {
			_, err = nc.Request("$JS.API.INFO", nil, 5*time.Second)
		}
		return err
	})
	return nc
}

func (s *runningService) logIn(node int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch nc, err := nats.Connect(s.w.NATSURL(node), s.login, nats.RootCAs(s.w.CA())); {
	case err == nil:
		nc.Close()
		s.logins++
	case errors.Is(err, nats.ErrAuthorization):
		s.w.T.Errorf("a login of %s was rejected", s.name)
	}
}

// switchTo restarts the service with another credential.
func (s *runningService) switchTo(login nats.Option) {
	s.w.T.Helper()
	next := s.w.connect(s.name, login)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wantConnected()
	s.conn.Close()
	s.login, s.conn = login, next
	s.logins = 0
	s.switches++
}

func (s *runningService) wantConnected() {
	s.w.T.Helper()
	if err := s.conn.Flush(); err != nil {
		s.w.T.Errorf("%s was disconnected: %v", s.name, err)
	}
}

// stopAndCheck checks that the service has got one new credential, which still works.
func (s *runningService) stopAndCheck() {
	s.w.T.Helper()
	s.mu.Lock()
	before := s.logins
	s.mu.Unlock()
	cluster.WaitFor(s.w.T, time.Minute, "another login of "+s.name, func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.logins == before {
			return fmt.Errorf("it has logged in %d times", before)
		}
		return nil
	})
	s.stop()
	s.wantConnected()
	if s.switches != 1 {
		s.w.T.Errorf("the steps gave %s %d new credentials, want 1", s.name, s.switches)
	}
}
