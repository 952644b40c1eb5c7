package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/appstream"
	"unibus.internal/internal/jsapi"
)

const (
	controlAccount = "CTRL"
	// moveTimeout is how long one stream may take to get its new leader.
	moveTimeout = 15 * time.Second
	// leaderPollTimeout is short, because a server does not answer during an election.
	leaderPollTimeout = time.Second
)

// Balanced is the result of [Balance].
type Balanced struct {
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

// Balance spreads the leaders of the streams of all NATS accounts over the nodes, after a confirmation. It refuses while a node is
// down. If some leaders do not move, it returns the result with an error.
func Balance(ctx context.Context, c *term.Console, reach nodes.Reach, busSeed string, dryRun bool) (Balanced, error) {
	ops, err := reach.DialOps(ctx)
	if err != nil {
		return Balanced{}, err
	}
	defer ops.Close()
	names, err := stream.Peers(ctx, ops)
	if err != nil {
		return Balanced{}, err
	}
	slices.Sort(names)
	var streams []*ledStream
	result := Balanced{DryRun: dryRun}
	var failure error
	plan := func(ctx context.Context) (plan operation.Plan, err error) {
		if streams, err = listLeaders(ctx, sys.AppSurvey{Conn: ops, Nodes: names}); err != nil {
			return plan, err
		}
		planLeaders(streams, names)
		moves := slices.DeleteFunc(slices.Clone(streams), func(s *ledStream) bool { return s.target == s.leader })
		if result.Moves = len(moves); len(moves) == 0 {
			return plan, nil
		}
		plan.Question = fmt.Sprintf("move the leaders of %s?", term.Pluralize(len(moves), "stream"))
		plan.Act = func(ctx context.Context, _ remote.Lock) error {
			m := &leaderMover{reach: reach, busSeed: busSeed, ops: ops}
			failed := m.moveAll(ctx, c, moves)
			if result.Moves -= failed; failed > 0 {
				failure = cmp.Or(context.Cause(ctx), error(bus.E(bus.Unavailable, "%s did not move", term.Pluralize(failed, "leader")).
					WithHint("unibusctl cluster status")))
			}
			return nil
		}
		return plan, nil
	}
	// Leaders also move by themselves, so the audit log gets no entry.
	if err := operation.Run(ctx, c, operation.Operation{OnlyPlans: dryRun, Plan: plan}); err != nil {
		return Balanced{}, err
	}
	before := map[string]int{}
	for _, s := range streams {
		before[s.leader]++
	}
	after := countTargets(streams)
	for _, node := range names {
		result.Nodes = append(result.Nodes, NodeLeads{node, before[node], after[node]})
	}
	return result, failure
}

type leadersJsz struct {
	Accounts []struct {
		Streams []struct {
			Name  string        `json:"name"`
			Group jsapi.Cluster `json:"cluster"`
		} `json:"stream_detail"`
	} `json:"account_details"`
}

// listLeaders returns the streams that have a leader, sorted by account.
func listLeaders(ctx context.Context, servers sys.AppSurvey) (streams []*ledStream, err error) {
	declared, err := sys.RequestAppAccounts(ctx, servers.Conn, servers.Nodes)
	if err != nil {
		return nil, err
	}
	accounts := map[string]bool{controlAccount: true, sys.UserAccount: true}
	for _, ofNode := range declared {
		for name := range ofNode {
			accounts[name.NATSAccount()] = true
		}
	}
	for _, account := range slices.Sorted(maps.Keys(accounts)) {
		byNode, err := appstream.AskServers[leadersJsz](ctx, servers, fmt.Sprintf(`{"account":%q,"streams":true}`, account))
		if err != nil {
			return nil, err
		}
		for _, node := range servers.Nodes {
			jsz, hasAnswered := byNode[node]
			if !hasAnswered {
				return nil, bus.E(bus.Unavailable, "node %s does not answer, and stream leaders can only be moved while all nodes are running",
					node).WithHint("unibusctl cluster status")
			}
			streams = append(streams, jsz.ledBy(node, account)...)
		}
	}
	return streams, nil
}

func (j leadersJsz) ledBy(node, account string) (streams []*ledStream) {
	for _, a := range j.Accounts {
		for _, s := range a.Streams {
			if s.Group.Leader != node {
				continue
			}
			led := &ledStream{account: account, name: s.Name, leader: node, candidates: []string{node}}
			for _, f := range s.Group.Replicas {
				if f.Current {
					led.candidates = append(led.candidates, f.Node)
				}
			}
			streams = append(streams, led)
		}
	}
	slices.SortFunc(streams, func(a, b *ledStream) int { return cmp.Compare(a.name, b.name) })
	return streams
}

// leaderMover has the logins to all NATS accounts.
type leaderMover struct {
	reach   nodes.Reach
	busSeed string
	ops     *nats.Conn

	account string // of conn and dialErr
	conn    *nats.Conn
	dialErr error
}

// moveAll returns the number of streams whose leader did not move, and resets their targets.
func (m *leaderMover) moveAll(ctx context.Context, c *term.Console, moves []*ledStream) (failed int) {
	defer m.close()
	for _, s := range moves {
		err := ctx.Err()
		if err == nil {
			err = m.move(ctx, s)
		}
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

// connect keeps one connection at a time, because an account's connections are limited.
func (m *leaderMover) connect(ctx context.Context, account string) (*nats.Conn, error) {
	if account == m.account {
		return m.conn, m.dialErr
	}
	m.close()
	m.account = account
	switch name, isApp := bus.AppAccountOf(account); {
	case isApp:
		m.conn, m.dialErr = m.reach.DialForBackup(ctx, m.reach.OpsSeed, name)
	case account == controlAccount:
		m.conn, m.dialErr = m.ops, nil
	default:
		m.conn, m.dialErr = m.reach.Dial(ctx, m.busSeed, "_INBOX_membership")
	}
	return m.conn, m.dialErr
}

func (m *leaderMover) move(ctx context.Context, s *ledStream) error {
	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	nc, err := m.connect(ctx, s.account)
	if err != nil {
		return err
	}
	if _, err := callStream(ctx, nc, "LEADER.STEPDOWN", s.name, fmt.Sprintf(`{"placement":{"preferred":%q}}`, s.target)); err != nil {
		return err
	}
	seen := errors.New("it has no leader")
	for {
		poll, cancel := context.WithTimeout(ctx, leaderPollTimeout)
		group, _ := callStream(poll, nc, "INFO", s.name, "") // an error is an election
		cancel()
		if group.Leader == s.target {
			return nil
		}
		if group.Leader != "" {
			seen = fmt.Errorf("%s leads it", group.Leader)
		}
		if stream.Pause(ctx, 50*time.Millisecond) != nil {
			return seen
		}
	}
}

func callStream(ctx context.Context, nc *nats.Conn, verb, name, request string) (jsapi.Cluster, error) {
	m, err := nc.RequestWithContext(ctx, "$JS.API.STREAM."+verb+"."+name, []byte(request))
	if err != nil {
		return jsapi.Cluster{}, err
	}
	var response struct {
		Group jsapi.Cluster `json:"cluster"`
		Error *jsapi.Error  `json:"error"`
	}
	if err := json.Unmarshal(m.Data, &response); err != nil || response.Error == nil {
		return response.Group, err
	}
	return jsapi.Cluster{}, response.Error
}
