package rescue

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/natsd/stream"
)

// A restore follows the state backups that continue the backup's history, and only a majority of them proves that the
// records are current. The audit log takes access away, and proves nothing.
func TestEvidence(t *testing.T) {
	ann, bob := accesstest.Key(t), accesstest.Key(t)
	created := time.Unix(1_600_000_000, 0)
	fixture := newRecordFixture(t)
	fixture.putUser(ann, "ann", nil)
	fixture.putUser(bob, "bob", nil)
	fixture.putRoom("ops", ann, nil)
	fixture.putMember("ops", bob, bus.Writer)
	backup := fixture.snapshot()
	backup.Part(PartUsers).Created = created

	// state returns a state backup for each node, of a stream that is later hours younger than the backup's.
	state := func(later time.Duration, revision uint64, status bus.Status, nodes ...string) (states []NodeState) {
		u := accesstest.User(bob, "bob")
		u.Status = status
		u.CreatedAt = backup.Users().Users()[1].CreatedAt
		record := stream.Record{Key: bob.Hex(), Revision: revision, Value: accesstest.Encode(t, u)}
		for _, node := range nodes {
			states = append(states, NodeState{
				Node: node, Created: created.Add(later * time.Hour), At: backup.At.Add(time.Hour), Records: []stream.Record{record},
			})
		}
		return states
	}
	logged := func(action string, revision uint64, after time.Duration) []bus.AuditEntry {
		return []bus.AuditEntry{{At: backup.At.Add(after), Action: action, User: bob.NKey(), Room: "ops", Revision: revision, Result: "ok"}}
	}

	failed := logged(audit.UserRevoke, 0, 2*time.Hour)
	failed[0].Result = "failed"
	newMachine := logged(audit.UserSignIn, 9, time.Hour)
	newMachine[0].Detail = "account bob" + audit.SignInReplacesKey
	current := state(0, 9, bus.Active, "n1", "n2")

	for name, c := range map[string]struct {
		Evidence
		want string
	}{
		"nothing":                     {Evidence{}, "active member unproven"},
		"two nodes":                   {Evidence{States: state(0, 9, bus.Suspended, "n1", "n2")}, "suspended member current"},
		"one node":                    {Evidence{States: state(0, 9, bus.Suspended, "n1")}, "suspended member unproven"},
		"nodes older than the backup": {Evidence{States: state(0, 1, bus.Suspended, "n1", "n2")}, "active member unproven"},
		"a node that was away": {
			Evidence{States: append(state(0, 9, bus.Suspended, "n1"), state(0, 5, bus.Active, "n2")...)}, "suspended member current",
		},
		"a stream that was restored before": {
			Evidence{States: append(state(1, 1, bus.Suspended, "n1", "n2"), state(0, 9, bus.Active, "n1", "n2")...)}, "suspended member current",
		},
		"a later stream lost a revocation": {
			Evidence{States: append(state(1, 1, bus.Active, "n1", "n2"), state(0, 9, bus.Revoked, "n1", "n2")...)}, "revoked member current",
		},
		"a standby":                      {Evidence{States: state(1, 9, bus.Suspended, "n1", "n2")}, "active member unproven"},
		"a revocation on a standby":      {Evidence{States: state(1, 9, bus.Revoked, "n1", "n2")}, "revoked member unproven"},
		"a logged revocation":            {Evidence{Log: logged(audit.UserRevoke, 9, time.Hour)}, "revoked member unproven"},
		"a logged new key":               {Evidence{Log: logged(audit.UserRotate, 9, time.Hour)}, "revoked member unproven"},
		"a logged demotion":              {Evidence{Log: logged(audit.UserSet, 9, time.Hour)}, "suspended member unproven"},
		"a logged removal":               {Evidence{Log: logged(audit.MemberRemove, 9, time.Hour)}, "active outside unproven"},
		"a log whose clock is behind":    {Evidence{Log: logged(audit.UserSuspend, 9, -time.Second)}, "suspended member unproven"},
		"a change that the backup has":   {Evidence{Log: logged(audit.UserSet, 2, time.Second)}, "active member unproven"},
		"the log of a rebuilt cluster":   {Evidence{Log: logged(audit.UserSet, 2, 2*time.Second), LogCreated: backup.At.Add(1)}, "suspended member unproven"},
		"a change that the nodes have":   {Evidence{States: current, Log: logged(audit.UserSet, 9, time.Hour)}, "active member current"},
		"a change that the nodes lack":   {Evidence{States: current, Log: logged(audit.UserRevoke, 10, time.Hour)}, "revoked member unproven"},
		"an ignored state backup":        {Evidence{States: current, IsPartial: true}, "active member unproven"},
		"a revocation that timed out":    {Evidence{Log: failed}, "revoked member unproven"},
		"a failure that the nodes show":  {Evidence{States: current, Log: failed}, "active member current"},
		"a sign-in with a new key":       {Evidence{Log: newMachine}, "revoked member unproven"},
		"a change that only adds access": {Evidence{Log: logged(audit.TokenCreate, 9, time.Hour)}, "active member unproven"},
	} {
		updated, update := backup.UpdatedBy(c.Evidence)
		if _, err := updated.Check(); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		u, _, _ := updated.Users().User(bob)
		got := fmt.Sprint(u.Status, " ", map[int]string{0: "outside", 1: "member"}[len(updated.Part(PartMembers).Records)], " ",
			map[bool]string{true: "current", false: "unproven"}[update.Current])
		if got != c.want {
			t.Errorf("%s: bob is restored as %q, want %q", name, got, c.want)
		}
		if u, _, _ := updated.Users().User(ann); u.Status != bus.Active {
			t.Errorf("%s: ann is restored as %q", name, u.Status)
		}
	}
}

// A repair's copy keeps the newest record of each key, revokes the named users, and uses no revision again.
func TestUsersCopy(t *testing.T) {
	ann, bob := accesstest.Key(t), accesstest.Key(t)
	saved := []stream.Record{
		{Key: ann.Hex(), Revision: 3, Value: []byte("outdated")},
		{Key: ann.Hex(), Revision: 4, Value: accesstest.Encode(t, accesstest.User(ann, "ann"))},
		{Key: bob.Hex(), Revision: 5, Value: accesstest.Encode(t, accesstest.User(bob, "bob"))},
		{Key: stream.BarrierPrefix + "a.b", Revision: 50, Value: []byte("{}")},
	}
	users, err := ReadUsersCopy(func(each func(stream.Record) error) error {
		for _, r := range saved {
			r.Key = stream.Subject(stream.Users, r.Key)
			if err := each(r); err != nil {
				return err
			}
		}
		return nil
	}, time.Now())
	if err != nil {
		t.Fatal(err)
	}

	got := map[string]bool{}
	err = users.Copy([]bus.UserKey{bob}, time.Now())(func(r stream.Record) error {
		r.Key = r.Key[len(stream.Subject(stream.Users, "")):]
		u, _ := userIn(r)
		got[fmt.Sprint(r.Revision, " ", u.Handle, " ", u.Status)] = true
		return nil
	})
	if lines := slices.Sorted(maps.Keys(got)); err != nil || !slices.Equal(lines, []string{"51 ann active", "52 bob revoked"}) {
		t.Errorf("the copy has %q: %v", lines, err)
	}
}
