package expiry

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

func TestCountExpiringTokens(t *testing.T) {
	token := func(age, left time.Duration) record.LoginToken {
		expiry := now.Add(left)
		return record.LoginToken{CreatedAt: now.Add(-age), ExpiresAt: &expiry}
	}
	revoked := token(85*day, 5*day)
	revoked.Ended = bus.TokenRevoked
	machine := record.User{Role: bus.Member, Status: bus.Active, Machine: true}
	suspended := machine
	suspended.Status = bus.Suspended
	person := record.User{Role: bus.Member, Status: bus.Active}
	personal := token(85*day, 5*day)
	personal.CreatedBy = person.Key.NKey()

	for _, c := range []struct {
		name   string
		user   record.User
		tokens []record.LoginToken
		want   int
	}{
		{"in its last week", machine, []record.LoginToken{token(85*day, 5*day)}, 1},
		{"with a successor", machine, []record.LoginToken{token(85*day, 5*day), token(0, 90*day)}, 1},
		{"eight days left", machine, []record.LoginToken{token(82*day, 8*day)}, 0},
		{"made for a day", machine, []record.LoginToken{token(0, day)}, 0},
		{"permanent", machine, []record.LoginToken{{CreatedAt: now}}, 0},
		{"expired", machine, []record.LoginToken{token(90*day, 0)}, 0},
		{"revoked", machine, []record.LoginToken{revoked}, 0},
		{"of a suspended machine", suspended, []record.LoginToken{token(85*day, 5*day)}, 0},
		{"of a person", person, []record.LoginToken{personal}, 0},
	} {
		l := lister{state: newRecords(t).State(), presence: seenAgo(0)}
		l.addUser(c.user.WithLoginTokens(c.tokens))
		if got, _ := countExpiringWithinWeek(l.items, now); got != c.want {
			t.Errorf("%s: %d tokens expire, want %d", c.name, got, c.want)
		}
	}
}
