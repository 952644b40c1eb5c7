package accessplan

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/record"
)

func TestPlanCountsQueues(t *testing.T) {
	for _, c := range []struct {
		queues       string
		limit        int
		prunes, fits bool
	}{
		{"c: {}", 3, false, true},
		{"c: {}, d: {}", 3, false, false},
		{"c: {}, d: {}", 3, true, true},
		{"c: {}, d: {}", 0, false, true}, // the limit is unknown
		{"a: {}, b: {}", 1, false, true}, // the limit was lowered
	} {
		s := newShop()
		s.room("ops").Durable, s.MaxQueues = true, c.limit
		s.Queues = map[bus.RoomID][]bus.ConfiguredQueue{"ops": {{Name: "a"}, {Name: "b"}}}
		file := "users: {root: {role: admin}}\nrooms: {ops: {durable: true, retention: {jobs: true}, members: {root: owner}, queues: {" + c.queues + "}}}"
		if p, err := s.plan(file, Options{Prune: c.prunes}); err != nil || (p.Obstacle == nil) != c.fits {
			t.Errorf("%+v: %v, %v", c, p.Obstacle, err)
		}
	}
}

// A hook whose secret was lost exists already, so renewing it takes no further slot in its room.
func TestRenewedHookIsCountedOnce(t *testing.T) {
	for name, c := range map[string]struct {
		existing, listed int
		wantSteps        int
		wantProblem      string
	}{
		"a full room":         {existing: record.HooksPerRoom, listed: record.HooksPerRoom, wantSteps: 1},
		"a new hook fills it": {existing: record.HooksPerRoom - 1, listed: record.HooksPerRoom, wantSteps: 2},
		"one hook too many": {
			existing: record.HooksPerRoom, listed: record.HooksPerRoom + 1,
			wantProblem: fmt.Sprintf("would have %d hooks", record.HooksPerRoom+1),
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop()
			s.room("ops").Durable = true
			var entries []string
			for i := range c.listed {
				hookName := fmt.Sprintf("hook%02d", i)
				entries = append(entries, hookName+": {}")
				if i < c.existing {
					s.Hooks = append(s.Hooks, bus.HookInfo{Room: "ops", Name: bus.HookName(hookName), Topic: hookName})
				}
			}

			file := "rooms: {ops: {durable: true, hooks: {" + strings.Join(entries, ", ") + "}}}"
			p, err := s.plan(file, Options{LostSecrets: []string{hookLabel("ops", "hook00")}})
			if c.wantProblem != "" {
				if err == nil || !strings.Contains(err.Error(), c.wantProblem) || strings.Count(err.Error(), "would have") != 1 {
					t.Errorf("got error %v, want only %q", err, c.wantProblem)
				}
				return
			}
			if err != nil || len(p.Steps) != c.wantSteps {
				t.Errorf("got %d steps and error %v, want %d steps", len(p.Steps), err, c.wantSteps)
			}
		})
	}
}

// An ended invite is replaced last, when the caller has the expiry that the file gives them.
func TestReplacedInviteMeetsTheCallersNewExpiry(t *testing.T) {
	for expires, isAllowed := range map[string]bool{"never": true, "2099-01-01": false} {
		s := newShop()
		s.Caller = "ann"
		s.user("ann").Role = bus.Admin
		s.user("old").Role = bus.Admin
		s.Invites = []bus.InviteInfo{{
			ID: "1", Handle: "zoe", Role: bus.Member, Status: bus.InviteOpen, ExpiresAt: *inDays(1), CreatedBy: s.user("old").SignPub.NKey(),
		}}
		file := fmt.Sprintf("users: {old: {role: member}, zoe: {expires: never}, ann: {role: admin, expires: %s}}", expires)
		if p, err := s.plan(file, Options{}); err != nil || (p.Obstacle == nil) != isAllowed {
			t.Errorf("%s:\n%s", file, s.screen(file, Options{}))
		}
	}
}

// Neither an export nor --strict has doctor's room, unless somebody else can use it.
func TestDoctorsRoomIsLeftOut(t *testing.T) {
	const id = "doctor-0123abcd"
	for name, change := range map[string]func(*shop){
		"untouched":  func(*shop) {},
		"a member":   func(s *shop) { s.member(id, "bob", bus.Reader) },
		"a hook":     func(s *shop) { s.Hooks = []bus.HookInfo{{Room: id, Name: "ci"}} },
		"a namesake": func(s *shop) { s.room(id).Members[0].Handle = "root" },
	} {
		s := newShop()
		s.member(id, id+"-in", bus.Owner)
		change(s)
		_, isExported := Export(s.State).Rooms[id]
		p, err := s.plan("rooms: {ops: {}}", Options{Strict: true})
		if want := name != "untouched"; err != nil || isExported != want || (p.Refusal != nil) != want {
			t.Errorf("%s: exported: %t; %v, %v", name, isExported, p.Refusal, err)
		}
	}
}

func TestTopicsOfALaterReaderAreExplained(t *testing.T) {
	if _, err := accessfile.ParseMembership("writer until 2099-01-01 then reader, publish a"); err == nil || !strings.Contains(err.Error(), "leave this member with publish patterns") {
		t.Error(err)
	}
}
