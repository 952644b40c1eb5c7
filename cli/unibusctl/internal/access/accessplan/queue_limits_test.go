package accessplan

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A plan is blocked if its queues would exceed any limit on consumers, and only then.
func TestPlanChecksConsumerLimits(t *testing.T) {
	// The file adds two queues to ops, which has an old queue and two consumers of members. One of those is root's, who
	// also owns the room other with two queues.
	const file = "users: {root: {role: admin}, ann: {}}\nrooms: {ops: {durable: true, retention: {jobs: true}, members: {ann: owner, root: ROLE}, queues: {a: {}, b: {}}}}"
	for name, c := range map[string]struct {
		perUser, perRoom, total int
		role                    string
		prunes                  bool
		want                    string
	}{
		"exactly full":          {perUser: 6, perRoom: 5, total: 7, role: "owner"},
		"room":                  {perUser: 6, perRoom: 4, total: 7, role: "owner", want: "room ops would have 5 consumers"},
		"cluster":               {perUser: 6, perRoom: 5, total: 6, role: "owner", want: "the cluster would have 7 consumers"},
		"caller":                {perUser: 5, perRoom: 5, total: 7, role: "owner", want: "root and the rooms that they own would have 6 consumers"},
		"pruning makes space":   {perUser: 5, perRoom: 4, total: 6, role: "owner", prunes: true},
		"another owner's room":  {perUser: 4, perRoom: 5, total: 7, role: "reader"},
		"caller has none spare": {perUser: 3, perRoom: 5, total: 7, role: "reader", want: "would have 4 consumers"},
	} {
		s := newShop()
		s.member("ops", "ann", bus.Owner)
		s.room("ops").Durable = true
		s.Queues = map[bus.RoomID][]bus.ConfiguredQueue{"ops": {{Name: "old"}}}
		s.ConsumerUsage = &bus.ConsumerUsage{MaxPerUser: c.perUser, MaxPerRoom: c.perRoom, MaxTotal: c.total, Total: 5, Rooms: []bus.RoomConsumers{
			{Room: "ops", Consumers: 3, Queues: 1, Own: 1, Owned: true},
			{Room: "other", Consumers: 2, Queues: 2, Owned: true},
		}}

		plan, err := s.plan(strings.Replace(file, "ROLE", c.role, 1), Options{Prune: c.prunes})
		if err != nil {
			t.Fatal(err)
		}
		if isBlocked := plan.Obstacle != nil; isBlocked != (c.want != "") || (isBlocked && !strings.Contains(plan.Obstacle.Msg, c.want)) {
			t.Errorf("%s: blocked by %v, want %q", name, plan.Obstacle, c.want)
		}
	}
}
