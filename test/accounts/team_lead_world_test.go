package accounts

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// leadWorld is a loginWorld in which ann owns the account shop.
type leadWorld struct {
	consequenceWorld
	ann *team.Person
}

func startLeadWorld(t *testing.T, o cluster.Options) leadWorld {
	t.Helper()
	w := leadWorld{consequenceWorld: consequenceWorld{loginWorld: startLoginWorld(t, o)}}
	w.ann = w.granted("ann", "--owner")
	return w
}

func (w leadWorld) in(t *testing.T) leadWorld {
	w.loginWorld = w.loginWorld.in(t)
	return w
}

// want runs a command line as p, checks its exit code and its output as wantText does, and returns its stdout.
func (w leadWorld) want(p *team.Person, code int, line string, words ...string) string {
	w.t.Helper()
	r := w.as(p, strings.Fields(line)...)
	if r.Code != code {
		w.t.Fatalf("unibusctl %s as %s: exit %d, want %d:\n%s%s", line, p.Name, r.Code, code, r.Stdout, r.Stderr)
	}
	w.wantText(r.Stdout+r.Stderr, words...)
	return r.Stdout
}

// newToken runs a command line that prints a token as p.
func (w leadWorld) newToken(p *team.Person, line string, words ...string) (secret, id string) {
	w.t.Helper()
	secret = strings.TrimSpace(w.want(p, 0, line, words...))
	id, isToken := bus.LoginTokenID(secret)
	if !isToken {
		w.t.Fatalf("unibusctl %s prints %q", line, secret)
	}
	return secret, id
}

// invite has p invite a colleague to shop, who joins.
func (w leadWorld) invite(p *team.Person, name, flags string) *team.Newcomer {
	w.t.Helper()
	command := strings.Fields(w.want(p, 0, "invite create "+name+" --account shop "+flags))
	colleague := &team.Newcomer{World: w.World, Home: w.t.TempDir(), Line: command[1:]}
	colleague.Join(w.t, 0, "To use account shop with the nats CLI")
	return colleague
}

// connectionsOf returns the number of open connections that "token list" shows ann for a token, or -1 if it shows none.
func (w leadWorld) connectionsOf(id string) int {
	w.t.Helper()
	var out struct {
		Tokens []struct {
			ID          string
			Connections *int
		}
	}
	decode(w.t, w.want(w.ann, 0, "token list --json"), &out)
	for _, t := range out.Tokens {
		if t.ID == id && t.Connections != nil {
			return *t.Connections
		}
	}
	return -1
}

// wantNoDeniedRequests checks that no command of these users has tried a route that is closed to them.
func (w leadWorld) wantNoDeniedRequests(users ...string) {
	w.t.Helper()
	for _, user := range users {
		var out struct{ Records []bus.AuditRecord }
		decode(w.t, w.admin("audit", "list", "--json", "--kind", "denial", "--actor", user), &out)
		for _, r := range out.Records {
			isStatusProbe := r.Detail == "getCluster" // "status" asks for the admins' report, and does without it
			if r.Action != "connect" && !isStatusProbe {
				w.t.Errorf("a request of %s was denied: %s: %s", user, r.Action, r.Detail)
			}
		}
	}
}
