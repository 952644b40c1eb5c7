// Package balance spreads the leaders of streams evenly over the nodes, for `cluster balance`.
package balance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
	"unibus.internal/internal/wording"
)

const (
	controlAccount = "CTRL"
	// moveTimeout is how long one stream may take to get its new leader.
	moveTimeout = 15 * time.Second
	// leaderPollTimeout limits one request for a stream's leader. It is short because servers don't respond during an
	// election.
	leaderPollTimeout = time.Second
)

// Result is the result of [Balance].
type Result struct {
	Nodes  []NodeLeads `json:"nodes"`
	Moves  int         `json:"moves"`
	DryRun bool        `json:"dry_run"`
}

// NodeLeads says how many streams a node leads.
type NodeLeads struct {
	Node   string `json:"node"`
	Before int    `json:"before"`
	After  int    `json:"after"`
}

// Run spreads the stream leaders of all NATS accounts evenly over the nodes, after asking for confirmation. It
// fails if a node is down. If some leaders don't move, it returns the result along with an error. busSeed is the seed
// file of the key for the account that holds the rooms.
func Run(ctx context.Context, c dialog.Console, reach nodes.Reach, busSeed string, dryRun bool) (Result, error) {
	ops, err := reach.DialOps(ctx)
	if err != nil {
		return Result{}, err
	}
	defer ops.Close()

	nodeNames, err := stream.Peers(ctx, ops)
	if err != nil {
		return Result{}, err
	}
	slices.Sort(nodeNames)

	// operation.Run calls planMoves, asks the operator the plan's Question, and then calls its Act. Those two closures
	// leave their results in the following variables. A failed move goes into moveErr instead of being returned, so
	// that the caller still gets the result.
	var streams []*ledStream
	result := Result{DryRun: dryRun}
	var moveErr error
	planMoves := func(ctx context.Context) (plan operation.Plan, err error) {
		if streams, err = listLeaders(ctx, sys.AppSurvey{Conn: ops, Nodes: nodeNames}); err != nil {
			return plan, err
		}
		planLeaders(streams, nodeNames) // sets each stream's target, the node that should lead it
		moves := slices.DeleteFunc(slices.Clone(streams), func(s *ledStream) bool { return s.target == s.leader })
		result.Moves = len(moves)
		if len(moves) == 0 {
			return plan, nil
		}

		plan.Question = fmt.Sprintf("move the leaders of %s?", wording.Pluralize(len(moves), "stream"))
		plan.Act = func(ctx context.Context, _ remote.Lock) error {
			m := &leaderMover{reach: reach, busSeed: busSeed, ops: ops}
			failed := m.moveAll(ctx, c, moves)

			// Count only the moves that succeeded.
			result.Moves -= failed
			if failed > 0 {
				moveErr = cmp.Or(context.Cause(ctx), error(bus.E(bus.Unavailable, "%s did not move", wording.Pluralize(failed, "leader")).
					WithHint("unibusctl cluster status")))
			}
			return nil
		}
		return plan, nil
	}
	// Leaders also move on their own, so the operation isn't recorded in the audit log.
	if err := operation.Run(ctx, c, operation.Operation{OnlyPlans: dryRun, Plan: planMoves}); err != nil {
		return Result{}, err
	}

	// Report each node's number of leaders before and after. A stream that didn't move has had its target reset.
	before := map[string]int{}
	for _, s := range streams {
		before[s.leader]++
	}
	after := countTargets(streams)
	for _, node := range nodeNames {
		result.Nodes = append(result.Nodes, NodeLeads{node, before[node], after[node]})
	}
	return result, moveErr
}

// listLeaders returns every stream that has a leader, in unibus's own accounts and the application accounts, sorted by
// account. It fails if any server doesn't respond.
func listLeaders(ctx context.Context, servers sys.AppSurvey) (streams []*ledStream, err error) {
	declared, err := sys.RequestAppAccounts(ctx, servers.Conn, servers.Nodes)
	if err != nil {
		return nil, err
	}

	accounts := map[string]bool{controlAccount: true, sys.UserAccount: true}
	for _, nodeAccounts := range declared {
		for name := range nodeAccounts {
			accounts[name.NATSAccount()] = true
		}
	}

	for _, account := range slices.Sorted(maps.Keys(accounts)) {
		byNode, err := servers.Jsz(ctx, sys.JszRequest{Account: account, Streams: true})
		if err != nil {
			return nil, err
		}

		for _, node := range servers.Nodes {
			jsz, hasAnswered := byNode[node]
			if !hasAnswered {
				return nil, bus.E(bus.Unavailable, "node %s does not answer, and stream leaders can only be moved while all nodes are running",
					node).WithHint("unibusctl cluster status")
			}
			streams = append(streams, ledBy(node, account, jsz)...)
		}
	}
	return streams, nil
}

// ledBy returns the streams that node leads according to j, its own JSZ response, sorted by name. Each stream's
// candidates for leadership are the node and its current followers.
func ledBy(node, account string, j *sys.Jsz) (streams []*ledStream) {
	for _, s := range j.StreamsOf(account) {
		if s.Cluster.Leader != node {
			continue
		}

		led := &ledStream{account: account, name: s.Name, leader: node, candidates: []string{node}}
		for _, f := range s.Cluster.Replicas {
			if f.Current {
				led.candidates = append(led.candidates, f.Node)
			}
		}
		streams = append(streams, led)
	}

	slices.SortFunc(streams, func(a, b *ledStream) int { return cmp.Compare(a.name, b.name) })
	return streams
}

// leaderMover moves stream leaders. It can log in to every NATS account.
type leaderMover struct {
	reach   nodes.Reach
	busSeed string
	ops     *nats.Conn

	account string // the account that conn and dialErr belong to
	conn    *nats.Conn
	dialErr error
}

// moveAll moves each stream's leadership to its target node, and returns the number of failures. For each failure, it
// resets the stream's target to its original leader. Once ctx is canceled, the remaining streams fail without a
// warning.
func (m *leaderMover) moveAll(ctx context.Context, c dialog.Console, moves []*ledStream) (failed int) {
	defer m.close()

	for _, s := range moves {
		err := m.move(ctx, s)
		if err == nil {
			continue
		}

		if ctx.Err() == nil {
			c.Infof("WARNING: the leader of stream %s in account %s did not move to node %s: %v", bus.ShellQuote(s.name), s.account, s.target, err)
		}
		s.target = s.leader
		failed++
	}
	return failed
}

func (m *leaderMover) close() {
	if m.conn != nil && m.conn != m.ops {
		m.conn.Close()
	}
}

// connect returns a connection to the NATS account, reusing the previous result if the account is the same. It keeps
// only one connection open at a time, because accounts have connection limits.
func (m *leaderMover) connect(ctx context.Context, account string) (*nats.Conn, error) {
	if account == m.account {
		return m.conn, m.dialErr
	}

	m.close()
	m.account = account
	switch name, isApp := bus.AppAccountOf(account); {
	case isApp:
		m.conn, m.dialErr = m.reach.DialForBackup(ctx, m.reach.OpsSeed, name)
	case account == controlAccount: // the account with unibus's own records, to which ops is connected
		m.conn, m.dialErr = m.ops, nil
	default: // the account that holds the rooms
		m.conn, m.dialErr = m.reach.Dial(ctx, m.busSeed, "_INBOX_membership")
	}
	return m.conn, m.dialErr
}

// move asks the stream's leader to step down in favor of s.target, and waits until that node leads the stream.
func (m *leaderMover) move(ctx context.Context, s *ledStream) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()

	nc, err := m.connect(ctx, s.account)
	if err != nil {
		return err
	}
	if _, err := callStream(ctx, nc, "LEADER.STEPDOWN", s.name, fmt.Sprintf(`{"placement":{"preferred":%q}}`, s.target)); err != nil {
		return err
	}

	lastProblem := errors.New("it has no leader")
	for {
		pollCtx, cancel := context.WithTimeout(ctx, leaderPollTimeout)
		group, _ := callStream(pollCtx, nc, "INFO", s.name, "") // an error means that an election is in progress
		cancel()

		if group.Leader == s.target {
			return nil
		}
		if group.Leader != "" {
			lastProblem = fmt.Errorf("%s leads it", group.Leader)
		}
		if tick.Pause(ctx, 50*time.Millisecond) != nil {
			return lastProblem
		}
	}
}

// callStream sends a request to $JS.API.STREAM.<verb>.<name>, and returns the cluster information in the response, or
// the API's error.
func callStream(ctx context.Context, nc *nats.Conn, verb, name, request string) (jsapi.Cluster, error) {
	msg, err := nc.RequestWithContext(ctx, "$JS.API.STREAM."+verb+"."+name, []byte(request))
	if err != nil {
		return jsapi.Cluster{}, err
	}

	var info jsapi.StreamInfo
	if err := jsapi.Decode(msg.Data, &info); err != nil {
		return jsapi.Cluster{}, err
	}
	return info.Cluster, nil
}
