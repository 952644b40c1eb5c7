package rollout

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
)

// refillWithin limits the time in which the other nodes restore the data of an
// emptied one.
const refillWithin = time.Hour

// refilled is the JSON of a refill.
type refilled struct {
	Node      string               `json:"node"`
	Stream    string               `json:"stream,omitempty"` // if only one was refilled
	Found     []replica.Difference `json:"found"`            // what the node had lost
	Missing   []string             `json:"missing"`          // streams of which the node has no replica
	Done      bool                 `json:"done"`             // false: nothing was missing, so nothing was changed
	ElapsedMS int64                `json:"elapsed_ms"`
}

// Refill deletes the JetStream store of one node, so that the other nodes
// replicate everything to it again. busSeed is the parameter of
// nodes.Reach.Compare.
//
// A new replica copies the stream's leader, and with it any loss that the leader
// has. So Refill first checks that the other nodes serve and hold the same
// messages in every stream. When the server of the node stops, another node
// becomes leader of its streams.
//
// After an interruption the same command continues: Refill waits while the others
// still fill the node, and the server never starts with a half-deleted store. Refill
// does not change a node that does not run, nor one that was only not heard in time, nor,
// unless anyway is set, one that has all data. It prints one document. done reports that the node was filled anew.
func Refill(ctx context.Context, c *term.Console, node, busSeed string, anyway bool, o Options) (done bool, err error) {
	o.Patience = cmp.Or(o.Patience, refillWithin)
	g, err := newGate(c, o)
	if err != nil {
		return false, err
	}
	g.repairs = true
	h, err := g.host(node)
	if err != nil {
		return false, err
	}
	started := c.Now()
	v, err := g.damage(ctx, node, busSeed)
	if err != nil {
		return false, err
	}
	empty := anyway || len(v.Found)+len(v.Missing) > 0
	if empty {
		for _, d := range v.Found {
			c.Say("%s: %s", d.Stream, d.Found)
		}
		for _, name := range v.Missing {
			c.Say("%s: %s has no replica that can be read", name, node)
		}
		if err := c.Confirm(fmt.Sprintf("empty the store of %s, and fill it from the other nodes?", node)); err != nil {
			return false, err
		}
		if err := h.Empty(ctx); err != nil {
			return false, err
		}
		c.Say("%s is empty and starts; the others fill it", node)
	}
	if err := g.wait(ctx, ""); err != nil { // needed after an interrupted run too
		return false, err
	}
	if empty {
		left, err := g.damage(ctx, node, busSeed)
		if err == nil && len(left.Found)+len(left.Missing) > 0 {
			err = bus.E(bus.Internal, "%s was filled again and still differs", node).WithHint("unibusctl cluster check --deep")
		}
		if err != nil {
			return false, err
		}
		v.Done = true
	}
	v.ElapsedMS = c.Now().Sub(started).Milliseconds()
	if !v.Done {
		if health, err := g.reach.Health(ctx); err == nil && slices.ContainsFunc(health, func(n nodes.Health) bool { return n.Node == node && n.Damaged > 0 }) {
			c.Say("%s still warns of damage. unibusctl cluster status names the streams, and the command for each", node)
		}
		return false, c.Result(v, "%s has the same data as the others: nothing was changed", node)
	}
	return true, c.Result(v, "refilled %s: it has the same data as the others, after %d ms", node, v.ElapsedMS)
}

func (g *gate) host(node string) (*nodes.Host, error) {
	if _, err := g.inv.Node(node); err != nil {
		return nil, err
	}
	hosts, err := g.inv.Hosts(g.Access)
	if err != nil {
		return nil, err
	}
	return hosts[slices.IndexFunc(hosts, func(h *nodes.Host) bool { return h.Name == node })], nil
}

// othersReady returns an error unless all other nodes serve.
func (g *gate) othersReady(ctx context.Context, node string) error {
	health, err := g.reach.Health(ctx)
	if err != nil {
		return err
	}
	for i, n := range health {
		if name := g.inv.Nodes[i].Name; name != node && (!n.Ready || n.Node != name) {
			return bus.E(bus.Unavailable, "%s is not ready, and %s can only be filled from nodes that are: %s", name, node, n.Error).
				WithHint("unibusctl cluster status")
		}
	}
	return nil
}

// damage says how a node differs from the others. It returns an error unless the
// others serve and hold the same data.
func (g *gate) damage(ctx context.Context, node, busSeed string) (refilled, error) {
	if err := g.othersReady(ctx, node); err != nil {
		return refilled{}, err
	}
	if err := g.filled(ctx, node); err != nil {
		return refilled{}, err
	}
	g.Say("comparing the data of the nodes")
	compared, err := g.reach.Compare(ctx, busSeed)
	if err != nil {
		return refilled{}, err
	}
	v, err := lostBy(node, compared)
	if err != nil || len(v.Missing) == 0 {
		return v, err
	}
	return v, g.lacks(ctx, node, v.Missing)
}

const (
	// lackedTimes is how often a server must say that it lacks a stream. It could be
	// starting.
	lackedTimes = 3
	lackedPause = 2 * time.Second
)

// lacks returns an error unless the server of a node itself says that it lacks these
// streams. A busy node that was not heard in time may have all data.
func (g *gate) lacks(ctx context.Context, node string, streams []string) error {
	nc, err := g.reach.DialSys(ctx)
	if err != nil {
		return err
	}
	defer nc.Close()
	for try := 1; ; try++ {
		held, err := sys.Held(ctx, nc, len(g.inv.Nodes))
		if err != nil {
			return err
		}
		faults, err := sys.StoreFaults(ctx, nc, len(g.inv.Nodes))
		if err != nil {
			return err
		}
		if err := proveLost(node, streams, held, faults); err != nil || try == lackedTimes {
			return err
		}
		if err := stream.Pause(ctx, lackedPause); err != nil {
			return err
		}
	}
}

// proveLost returns an error unless the answers of the servers prove that a node has lost its
// replicas of these streams: two others hold them, and its own server lacks them or cannot run
// them.
func proveLost(node string, streams []string, held map[string]map[string]sys.ReplicaState, faults map[string][]sys.StoreFault) error {
	own, answered := held[node]
	for _, name := range streams {
		others := 0
		for n, replicas := range held {
			if _, holds := replicas[name]; holds && n != node {
				others++
			}
		}
		_, there := own[name]
		broken := slices.ContainsFunc(faults[node], func(f sys.StoreFault) bool { return f.Kind == sys.Missing && f.Stream == name })
		if !answered || others < stream.Replicas-1 || there && !broken {
			return bus.E(bus.Unavailable, "%s was not heard in time about %s, which proves no damage: its store stays as it is", node, name).
				WithHint("the same command again, when the cluster is less busy")
		}
	}
	return nil
}

// stuckAfter is the time after which a server counts as stuck if it lacks something and
// copies nothing. It may have lost a stream, or its Raft log may be damaged.
const stuckAfter = time.Minute

// filled waits until the server of a node has caught up or is stuck. Until then its
// replicas lack messages without being damaged.
func (g *gate) filled(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, g.Patience)
	defer cancel()
	said := false
	for copied := g.Now(); ; {
		stores, err := g.stores(ctx)
		if err != nil {
			return err
		}
		lacks, copies, err := filling(node, stores)
		if copies {
			copied = g.Now()
		}
		if err != nil || lacks == "" || g.Now().Sub(copied) > stuckAfter {
			return err
		}
		if !said {
			said = true
			g.Say("waiting until %s has caught up: %s", node, lacks)
		}
		if stream.Pause(ctx, 500*time.Millisecond) != nil {
			return bus.E(bus.Unavailable, "the others still fill %s: %s", node, lacks).WithHint("repeat the command later")
		}
	}
}

// filling says what the server of a node lacks and may still get from the others, or "",
// and whether it copies messages now. It returns an error if the server does not answer,
// because a stopped one can have all data.
func filling(node string, stores map[string][]sys.StoreFault) (lacks string, copies bool, err error) {
	faults, answered := stores[node]
	if !answered {
		return "", false, bus.E(bus.Unavailable, "the server of %s does not run, and its store may be whole", node).
			WithHint("on %s: systemctl start unibus.target; then the same command", node)
	}
	for _, f := range faults {
		if f.Kind == sys.Copying || f.Kind != sys.Unwritten && lacks == "" {
			lacks, copies = f.Detail, f.Kind == sys.Copying
		}
	}
	return lacks, copies, nil
}

// lostBy returns the losses of a node. It returns an error unless all other nodes were
// compared and have the same data.
func lostBy(node string, compared []replica.Comparison) (refilled, error) {
	v := refilled{Node: node, Found: []replica.Difference{}, Missing: []string{}}
	for _, c := range compared {
		for _, d := range c.Differences {
			if d.Node != node {
				return v, bus.E(bus.Conflict, "the other nodes do not have the same data, and a refill could spread a loss: %s: %s", d.Stream, d.Found).
					WithHint("unibusctl --direct backup create, which reads damaged data from another node")
			}
			v.Found = append(v.Found, d)
		}
		if others := slices.DeleteFunc(slices.Clone(c.Missing), func(n string) bool { return n == node }); len(others) > 0 {
			return v, bus.E(bus.Unavailable, "%s has no replica of %s to compare", strings.Join(others, " and "), c.Stream).
				WithHint("unibusctl cluster status")
		}
		if len(c.Missing) > 0 {
			v.Missing = append(v.Missing, c.Stream)
		}
	}
	return v, nil
}
