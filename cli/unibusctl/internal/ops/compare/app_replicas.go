package compare

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/appstream"
	"unibus.internal/internal/jsapi"
)

// Depth says how closely the replicas of a stream were compared.
type Depth string

// The values of Depth.
const (
	ByMessages  Depth = "messages"
	ByCounts    Depth = "counts" // finds a cut or deleted file, but no flipped bit
	NotCompared Depth = "nothing"
)

// AppComparison is the result of comparing the replicas of a stream of an application account.
type AppComparison struct {
	// Stream is ACCOUNT/STREAM. ACCOUNT/* and * stand for streams that could not be listed.
	Stream      string               `json:"stream"`
	Replicas    int                  `json:"replicas"` // how many it should have; 0 if it could not be listed
	Compared    Depth                `json:"compared"`
	Why         string               `json:"why,omitempty"` // set unless all replicas were compared message by message, with a clear result
	Leaderless  bool                 `json:"leaderless,omitempty"`
	Nodes       []string             `json:"nodes"` // the nodes whose replicas were compared; if none were, the nodes that have a replica
	Differences []replica.Difference `json:"differences"`
	Lost        string               `json:"lost,omitempty"` // what the node with the only replica has found: see KnownLosses

	SplitIdentity *appstream.SplitIdentity `json:"split_identity,omitempty"`

	// Incomplete has the nodes whose counts show that they are missing messages of another replica. It is set only with ByCounts.
	Incomplete []string `json:"-"`

	// ReadFailed is set if the messages should have been compared. Counts are then all that is known, and no substitute.
	ReadFailed  bool `json:"-"`
	wasReplaced bool // a program has deleted the stream that was listed, and created another
}

func notCompared(name, why string) AppComparison {
	return AppComparison{Stream: name, Compared: NotCompared, Why: why, Nodes: []string{}, Differences: []replica.Difference{}}
}

// ParseAppStream splits ACCOUNT/STREAM. It reports false unless both are valid names. Programs choose the names of their streams,
// which may contain quotes, control characters and all else that nats-server accepts.
func ParseAppStream(fullName string) (bus.AppStream, bool) {
	const maxNameBytes = 255
	first, name, _ := strings.Cut(fullName, "/")
	account, err := bus.ParseAppAccount(first)
	isValid := err == nil && name != "" && len(name) <= maxNameBytes && !strings.ContainsAny(name, " \t\r\n\f.*>\\/\x00")
	return bus.AppStream{Account: account, Name: name}, isValid
}

// AppReplicas compares the replicas of every stream of every application account, with r.OpsSeed. It never fails: the
// result says what it could not compare, and why. A stream that is deleted meanwhile is left out.
func AppReplicas(ctx context.Context, r nodes.Reach) []AppComparison {
	return compareApps(ctx, r, bus.AppStream{})
}

// AppStream is like AppReplicas, for one stream. The result is empty if every server has said that it has no such
// stream.
func AppStream(ctx context.Context, r nodes.Reach, s bus.AppStream) []AppComparison {
	return compareApps(ctx, r, s)
}

func compareApps(ctx context.Context, r nodes.Reach, only bus.AppStream) []AppComparison {
	unlisted := func(err error) []AppComparison {
		return []AppComparison{notCompared("*", "the streams of application accounts cannot be listed: "+err.Error())}
	}
	ops, err := dialToCompare(ctx, r, nodes.Reach.DialOps)
	if err != nil {
		return unlisted(err)
	}
	defer ops.Close()
	c := appComparer{reach: r, only: only.Name, readers: make(chan struct{}, maxConcurrentCompares)}
	if c.level, err = stream.ClusterLevel(ctx, stream.JetStream(ops)); err != nil {
		return unlisted(err)
	}
	if c.level < stream.Level9 { // nobody can use an account yet
		return []AppComparison{}
	}
	c.survey = sys.AppSurvey{Conn: ops, Includes: func(a bus.AppAccount) bool { return only.Account == "" || a == only.Account }}
	if c.survey.Nodes, err = serverNames(ctx, ops); err != nil {
		return unlisted(err)
	}
	list, err := c.survey.Run(ctx)
	if err != nil {
		return unlisted(err)
	}
	compared, _ := nodes.MapConcurrently(list.Accounts, func(a bus.AppAccountInfo) ([]AppComparison, error) { return c.compareAccount(ctx, a), nil })
	all := append([]AppComparison{}, slices.Concat(compared...)...)
	addKnownLosses(ctx, ops, all)
	return all
}

// serverNames returns the members of the cluster, also those that are down.
func serverNames(ctx context.Context, ops *nats.Conn) ([]string, error) {
	names, err := stream.Peers(ctx, ops)
	if err != nil {
		return nil, err
	}
	members, err := sys.RequestMembers(ctx, ops, len(names))
	names = append(names, members.Names...)
	slices.Sort(names)
	return slices.Compact(names), err
}

// appComparer has what the comparisons of all accounts share.
type appComparer struct {
	reach   nodes.Reach
	survey  sys.AppSurvey
	level   stream.Level
	only    string        // the name of the one stream to compare, or ""
	readers chan struct{} // limits how many streams are read at once
}

func (c appComparer) compareAccount(ctx context.Context, a bus.AppAccountInfo) (out []AppComparison) {
	held, err := c.listReplicas(ctx, a.Name)
	if err != nil {
		return []AppComparison{notCompared(string(a.Name)+"/*", err.Error())}
	}
	silent := slices.DeleteFunc(slices.Clone(c.survey.Nodes), func(node string) bool { _, answered := held[node]; return answered })
	if len(silent) > 0 {
		out = append(out, notCompared(string(a.Name)+"/*", strings.Join(silent, " and ")+" did not list its streams in time"))
	}
	c.survey.Nodes = slices.Sorted(maps.Keys(held))
	var streams []*appStream
	for name, set := range replicaSets(held) {
		if c.only == "" || name == c.only {
			streams = append(streams, newAppStream(a, name, set))
		}
	}
	c.compareStreams(ctx, a.Name, streams)
	if len(silent) == 0 {
		c.retryUnsettled(ctx, a, streams)
	}
	for _, s := range streams {
		if !s.isDeleted {
			out = append(out, s.result)
		}
	}
	if slices.ContainsFunc(out, func(c AppComparison) bool { return c.Replicas > 1 }) {
		c.addSplitIdentities(ctx, a.Name, out)
	}
	slices.SortFunc(out, func(x, y AppComparison) int { return cmp.Compare(x.Stream, y.Stream) })
	return out
}

// retryUnsettled compares those streams again that were not read or lagged, while all servers answer. Programs scale and replace
// their streams, leaders change, and the login ends after some hours: none of that should leave a healthy stream unknown.
func (c appComparer) retryUnsettled(ctx context.Context, a bus.AppAccountInfo, streams []*appStream) {
	until := time.Now().Add(compareRetryTimeout)
	for range maxCompareRetries {
		streams = slices.DeleteFunc(slices.Clone(streams), (*appStream).isSettled)
		if len(streams) == 0 || ctx.Err() != nil || time.Now().After(until) {
			return
		}
		held, err := c.listReplicas(ctx, a.Name)
		if err != nil || len(held) < len(c.survey.Nodes) {
			return
		}
		sets := replicaSets(held)
		var again []*appStream
		for _, s := range streams {
			switch set := sets[s.name]; {
			case len(set) == 0:
				s.isDeleted = true
			case set.replaces(s.listed):
				*s = *newAppStream(a, s.name, set)
				s.result.Why = "it was replaced meanwhile"
				s.result.wasReplaced = true
			default:
				*s = *newAppStream(a, s.name, set)
				again = append(again, s)
			}
		}
		c.compareStreams(ctx, a.Name, again)
	}
}

// listReplicas returns each server's replicas of an account. It asks again for a server that is late.
func (c appComparer) listReplicas(ctx context.Context, account bus.AppAccount) (held map[string][]appstream.Replica, err error) {
	for range maxCompareRetries {
		if held, err = appstream.ReplicasByNode(ctx, c.survey, account); err != nil || len(held) == len(c.survey.Nodes) {
			break
		}
	}
	return held, err
}

// appStream is a stream whose replicas are being compared.
type appStream struct {
	name          string
	listed        replicaSet
	consumers     int
	consumerLimit int            // of its account
	info          *appStreamInfo // from before the comparison; nil if the leader could not be asked
	result        AppComparison
	isDeleted     bool // since it was listed
}

// isSettled reports whether another comparison has nothing to add. Damage is settled, because a read that fails would hide it.
func (s *appStream) isSettled() bool {
	return s.isDeleted || len(s.result.Damage()) > 0 || (!s.result.IsUnread() && !s.result.lags())
}

func newAppStream(a bus.AppAccountInfo, name string, listed replicaSet) *appStream {
	s := &appStream{name: name, listed: listed, consumerLimit: a.Limits.Consumers}
	if i := slices.IndexFunc(a.Streams, func(known bus.AppStream) bool { return known.Name == name }); i >= 0 {
		s.consumers = a.Streams[i].Consumers
	}
	s.result = notCompared(bus.AppStream{Account: a.Name, Name: name}.FullName(), "")
	s.result.Replicas = listed.wantedReplicas()
	s.result.Nodes = listed.nodes()
	if s.result.Replicas == 1 {
		s.result.Why = "it has one replica"
	}
	return s
}

// compareStreams reads the streams that can be read without harm, and compares the counts of the others.
func (c appComparer) compareStreams(ctx context.Context, account bus.AppAccount, streams []*appStream) {
	streams = slices.DeleteFunc(slices.Clone(streams), func(s *appStream) bool { return s.result.Replicas == 1 })
	if len(streams) == 0 {
		return
	}
	login := c.logIn(ctx, account)
	if login.err == nil {
		defer login.nc.Close()
	}
	_, _ = nodes.MapConcurrently(streams, func(s *appStream) (struct{}, error) {
		c.readers <- struct{}{}
		defer func() { <-c.readers }()
		if err := c.compareMessages(ctx, login, s); err != nil {
			s.result.Why = err.Error()
			s.result.ReadFailed = true
		}
		return struct{}{}, nil
	})
	c.compareCounts(ctx, login, account, slices.DeleteFunc(streams, func(s *appStream) bool { return s.result.Compared == ByMessages }))
}

func (c appComparer) logIn(ctx context.Context, account bus.AppAccount) (login accountLogin) {
	options := []nats.Option{nats.PingInterval(comparePingInterval)}
	if c.level >= stream.Level10 { // an older auth service refuses this inbox, and then no stream is read
		options = append(options, nats.CustomInboxPrefix(bus.CheckInboxPrefix))
	}
	login.nc, login.err = dialToCompare(ctx, c.reach, func(r nodes.Reach, ctx context.Context) (*nats.Conn, error) {
		return r.DialForBackup(ctx, r.OpsSeed, account, options...)
	})
	return login
}

var errElecting = errors.New("it was electing a leader")

// compareMessages compares the replicas of s message by message, or notes in its result why its kind does not allow that.
func (c appComparer) compareMessages(ctx context.Context, login accountLogin, s *appStream) (err error) {
	if !s.listed.hasLeader() {
		return errElecting
	}
	if s.listed.isEmptyEverywhere() {
		s.result.Compared = ByMessages
		return nil
	}
	if s.info, err = login.streamInfo(ctx, s.name); err != nil {
		return err
	}
	if s.result.Why = whyNotRead(s.info.Config, s.consumers, s.consumerLimit, c.level); s.result.Why != "" {
		return nil
	}
	compared, err := readUntilCertain(ctx, login.nc, s.name, replica.CheckOptions{OnProgress: c.reach.OnCompared})
	if err != nil {
		return err
	}
	s.result.Compared = ByMessages
	s.result.Nodes = compared.Nodes
	s.result.Replicas = len(compared.Nodes) + len(compared.Missing)
	for _, d := range compared.Differences {
		d.Stream = s.result.Stream
		s.result.Differences = append(s.result.Differences, d)
	}
	switch {
	case len(compared.Missing) > 0:
		s.result.Why = describeMissing(compared.Missing)
	case s.result.lags():
		s.result.Why = "a replica lags behind"
	}
	return nil
}

const (
	// spareConsumers is how many more consumers a stream must allow before it is read. A read needs a consumer for each replica,
	// and a few earlier ones may still be being deleted. No program must be refused a consumer because of a read.
	spareConsumers = 10
	// minInactiveThreshold is the time that a reader needs to subscribe to its new consumer, on a busy machine.
	minInactiveThreshold = 2 * time.Second
)

// whyNotRead returns why no consumer may read a stream for a comparison, or "". accountLimit limits the consumers of each stream.
func whyNotRead(config jsapi.StreamConfig, consumers, accountLimit int, level stream.Level) string {
	isNear := func(limit int) bool { return limit > 0 && consumers+spareConsumers > limit }
	switch inactive := config.ConsumerLimits.InactiveThreshold; {
	case config.Retention == workQueueRetention:
		return "a reader would disturb a work queue"
	case config.Retention == interestRetention:
		return "a reader would disturb its interest retention"
	case level < stream.Level10: // an older auth service lets the backup login create no consumer
		return "the upgrade is not finished"
	case isNear(config.MaxConsumers), isNear(accountLimit):
		return "it has too few consumers to spare"
	case inactive > 0 && inactive < minInactiveThreshold:
		return "its consumer_limits end a reader too soon"
	}
	return ""
}

// readUntilCertain compares the replicas of a stream, and does so once more if they differ. A program may have scaled or replaced
// its stream during the first read, so only what both reads prove is damage.
func readUntilCertain(ctx context.Context, nc *nats.Conn, name string, o replica.CheckOptions) (replica.Comparison, error) {
	first, err := replica.Check(ctx, nc, name, o)
	if err != nil || len(first.Differences) == 0 {
		return first, err
	}
	second, err := replica.Recheck(ctx, nc, first, o)
	hadAllReplicas := len(first.Missing) == 0
	for i, d := range second.Differences {
		proves := func(f replica.Difference) bool { return !f.Lags && f.Node == d.Node && f.Holder == d.Holder }
		if hadAllReplicas && !slices.ContainsFunc(first.Differences, proves) {
			second.Differences[i].Lags = true
		}
	}
	return second, err
}
