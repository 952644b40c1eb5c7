package access

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/wildcard"
)

// This file reads, exports and plans the work queues of rooms.

// Queue is one work queue's entry in an access file. A missing setting has its default.
type Queue struct {
	Topics     []string `yaml:"topics,omitempty,flow" json:"topics,omitempty"`
	MaxDeliver string   `yaml:"max_deliver,omitempty" json:"max_deliver,omitempty"` // a number, or unlimited
	AckWait    string   `yaml:"ack_wait,omitempty" json:"ack_wait,omitempty"`
	MaxPending *int     `yaml:"max_pending,omitempty" json:"max_pending,omitempty"`
	From       string   `yaml:"from,omitempty" json:"from,omitempty"` // start or now; applies only when the queue is created
}

const unlimited = "unlimited"

func (q Queue) settings(name string) (bus.QueueSettings, error) {
	s := bus.DefaultQueueSettings(name)
	if q.Topics != nil {
		s.Topics = q.Topics
	}
	if q.MaxPending != nil {
		s.MaxAckPending = *q.MaxPending
	}
	switch q.MaxDeliver {
	case "":
	case unlimited, "-1":
		s.MaxDeliver = -1
	default:
		n, err := parseCount(q.MaxDeliver)
		if err != nil {
			return s, fmt.Errorf("max_deliver: %w", err)
		}
		s.MaxDeliver = int(n)
	}
	if q.AckWait != "" {
		d, err := bus.ParseDuration(q.AckWait)
		if err != nil {
			return s, fmt.Errorf("ack_wait: %w", err)
		}
		s.AckWaitMillis = d.Milliseconds()
	}
	if q.From != "" && q.From != "start" && q.From != "now" {
		return s, fmt.Errorf("`from` must be start or now, not %.40q", q.From)
	}
	return s, s.Validate(name)
}

func formatMaxDeliver(n int) string {
	if n < 0 {
		return unlimited
	}
	return strconv.Itoa(n)
}

func exportQueue(q bus.ConfiguredQueue) Queue {
	usual := bus.DefaultQueueSettings(q.Name)
	out := Queue{
		MaxDeliver: omitDefault(formatMaxDeliver(q.MaxDeliver), formatMaxDeliver(usual.MaxDeliver)),
		AckWait:    omitDefault(bus.BriefDuration(q.AckWait()), bus.BriefDuration(usual.AckWait())),
	}
	if topics := slices.Sorted(slices.Values(q.Topics)); !slices.Equal(topics, usual.Topics) {
		out.Topics = topics
	}
	if q.MaxAckPending != usual.MaxAckPending {
		out.MaxPending = &q.MaxAckPending
	}
	return out
}

// exportQueues returns the entries of a room's queues, or nil. It omits custom queues, which belong to the programs
// that have configured them.
func (s State) exportQueues(id bus.RoomID) (entries map[string]Queue) {
	for _, q := range s.Queues[id] {
		if q.Custom {
			continue
		}
		if entries == nil {
			entries = map[string]Queue{}
		}
		entries[q.Name] = exportQueue(q)
	}
	return entries
}

// Queues reads and changes the queues of any room.
type Queues interface {
	QueueSettings(ctx context.Context, room bus.RoomID) ([]bus.ConfiguredQueue, error)
	SetQueue(ctx context.Context, room bus.RoomID, queue string, s bus.QueueSettings, fromNow bool) (already bool, err error)
	RemoveQueue(ctx context.Context, room bus.RoomID, queue string, force bool) (already bool, err error)
}

// queueReadTimeout is a little longer than a node waits for the leader of a queue.
const queueReadTimeout = 15 * time.Second

var (
	errQueuesNeedAPI     = bus.E(bus.Invalid, "--direct does not reach queues")
	errQueuesNeedUpgrade = bus.E(bus.NotFound, "the node is of an earlier release")
)

func mayHaveQueues(r bus.RoomInfo) bool {
	isState := r.Retention != nil && r.Retention.State
	return r.Status == bus.RoomActive && r.Durable && !r.Encrypted && !isState
}

// ReadQueues reads the queues of the rooms whose members are in s. from is nil with --direct. A room that fails goes into
// s.UnreadQueues, because a broken stream must not keep a file from taking access away.
func (s *State) ReadQueues(ctx context.Context, from Queues) error {
	s.Queues = map[bus.RoomID][]bus.ConfiguredQueue{}
	s.UnreadQueues = map[bus.RoomID]error{}
	rooms := slices.DeleteFunc(slices.Clone(s.Rooms), func(r bus.RoomDetail) bool { return r.Members == nil || !mayHaveQueues(r.RoomInfo) })
	type response struct {
		queues []bus.ConfiguredQueue
		err    error
	}
	return admin.RunConcurrently(len(rooms), admin.MaxConcurrentChanges, func(i int) string { return string(rooms[i].Room) },
		func(i int) (response, error) {
			if from == nil {
				return response{err: errQueuesNeedAPI}, nil
			}
			ctx, cancel := context.WithTimeout(ctx, queueReadTimeout)
			defer cancel()
			queues, err := from.QueueSettings(ctx, rooms[i].Room)
			if bus.CodeOf(err) == bus.NotFound {
				err = errQueuesNeedUpgrade
			}
			return response{queues, err}, nil
		}, func(i int, r response) error {
			if r.err != nil {
				s.UnreadQueues[rooms[i].Room] = r.err
			} else {
				s.Queues[rooms[i].Room] = r.queues
			}
			return nil
		})
}

// DescribeUnreadQueues returns a note that names the rooms whose queues could not be read, or "". failure is set
// only if the cause is a fault of the cluster.
func (s State) DescribeUnreadQueues() (note string, failure error) {
	var names []string
	var cause error
	for _, id := range slices.Sorted(maps.Keys(s.UnreadQueues)) {
		names = append(names, string(id))
		if failure == nil {
			cause = s.UnreadQueues[id]
		}
		if code := bus.CodeOf(cause); code != bus.Invalid && code != bus.NotFound {
			failure = cause
		}
	}
	if cause == nil {
		return "", nil
	}
	note = fmt.Sprintf("the queues of these rooms are unknown: %s (%v)", formatNameList(names), cause)
	if failure != nil {
		failure = bus.E(bus.Unavailable, "%s", note).WithHint("unibusctl cluster status")
	}
	return note, failure
}

// planQueues plans the queues of a room that exists, or that an earlier step creates.
func (p *planner) planQueues(room bus.RoomInfo, want Room) {
	if p.file.Version < fullVersion {
		return
	}
	id := room.Room
	p.enter("rooms", id, "queues")
	becomesState := want.Retention != nil && want.Retention.State != nil && *want.Retention.State
	if len(want.Queues) > 0 && (becomesState || !mayHaveQueues(room)) {
		p.addProblem("room %s cannot have queues: it must be durable, and neither encrypted nor a state room", id)
		return
	}
	have := map[string]bus.ConfiguredQueue{}
	for _, q := range p.Queues[id] {
		have[q.Name] = q
	}
	for _, name := range slices.Sorted(maps.Keys(want.Queues)) {
		p.enter("rooms", id, "queues", name)
		p.planQueue(id, name, want.Queues[name], have[name])
	}
	for _, q := range p.Queues[id] {
		if _, named := want.Queues[q.Name]; p.opts.Prune && !named && !q.Custom {
			p.planDeleteQueue(id, q)
			delete(have, q.Name)
		}
	}
	p.checkQueueQuota(id, have, want)
}

// checkQueueQuota blocks a plan whose new queues do not fit beside those that the room keeps.
func (p *planner) checkQueueQuota(id bus.RoomID, kept map[string]bus.ConfiguredQueue, want Room) {
	total := len(kept)
	for name := range want.Queues {
		if _, exists := kept[name]; !exists {
			total++
		}
	}
	isKnown := p.MaxQueues > 0 && p.UnreadQueues[id] == nil
	if isKnown && total > max(len(kept), p.MaxQueues) {
		p.block(bus.E(bus.Invalid, "room %s would have %d queues, but the limit is %d", id, total, p.MaxQueues).
			WithHint("move some queues to another room, or ask an operator to raise UNIBUS_CONSUMER_LIMITS"))
	}
}

// planQueue plans one entry. have is zero if the room lacks the queue.
func (p *planner) planQueue(id bus.RoomID, name string, entry Queue, have bus.ConfiguredQueue) {
	want, err := entry.settings(name)
	label := fmt.Sprintf("queue %s of room %s", name, id)
	switch {
	case err != nil:
		p.addProblem("%s: %v", label, err)
		return
	case p.opts.Queues == nil && p.Caller == "":
		p.addDifference("%s is neither compared nor changed: %v", label, errQueuesNeedAPI)
		return
	case p.UnreadQueues[id] != nil:
		p.addDifference("%s is neither compared nor changed: %v", label, p.UnreadQueues[id])
		return
	case have.Name != "" && have.Equal(want), !p.checkLevel(stream.Level8, label):
		return
	case have.Custom:
		p.addDifference("%s differs from the file, and has settings of another NATS client, such as a backoff: change it there", label)
		return
	}
	fromNow := entry.From == "now"
	what := "create " + label
	if have.Name != "" {
		what = "change " + label
	}
	p.addStep(phaseHooks, p.nextStreamKey(), what, "", func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
		already, err := p.opts.Queues.SetQueue(ctx, id, name, want, fromNow)
		return bus.Change{Already: already, Verified: true}, err
	})
	p.lastStep().Changes = have.Name != ""
	p.addDetails(describeQueueChange(have, want))
	losesTopic := slices.ContainsFunc(have.Topics, func(topic string) bool { return !slices.Contains(want.Topics, topic) })
	if losesTopic && have.Unfinished > 0 {
		p.addDetails(fmt.Sprintf("unfinished jobs: %d; no worker gets those that the new topics do not match", have.Unfinished))
	}
	if _, storesMessages := p.Queues[id]; storesMessages && have.Name == "" && !fromNow {
		p.addDetails("it also takes the jobs that the room has stored, unless it has from: now")
		p.checkRenamedQueue(id, name, entry, want)
	}
}

// checkRenamedQueue blocks a plan in which a new queue would run the finished jobs of a queue that the file has dropped, unless the
// new entry says where to begin. A queue's position is stored under its name, so a queue cannot be renamed.
func (p *planner) checkRenamedQueue(id bus.RoomID, name string, entry Queue, want bus.QueueSettings) {
	sharesTopic := func(topic string) bool {
		return slices.ContainsFunc(want.Topics, func(other string) bool { return wildcard.Overlaps(topic, other) })
	}
	for _, old := range p.Queues[id] {
		_, stays := p.file.Rooms[id].Queues[old.Name]
		if stays || old.Custom || old.Deliveries == 0 || !slices.ContainsFunc(old.Topics, sharesTopic) {
			continue
		}
		p.addRemarks(fmt.Sprintf("jobs that queue %s has finished run again, if the room still stores them: up to %d", old.Name, old.Deliveries))
		p.markIrreversible()
		if entry.From == "" {
			p.block(bus.E(bus.Invalid, "queue %s of room %s would run the finished jobs of queue %s again"+
				", because a new queue starts from the room's oldest message", name, id, old.Name).
				WithHint("keep the name %s; or write from: now to skip all stored jobs, or from: start to run them", old.Name))
		}
	}
}

func describeQueueChange(have bus.ConfiguredQueue, want bus.QueueSettings) string {
	values := func(s bus.QueueSettings) []string {
		topics := strings.Join(slices.Sorted(slices.Values(s.Topics)), " ")
		return []string{topics, formatMaxDeliver(s.MaxDeliver), bus.BriefDuration(s.AckWait()), strconv.Itoa(s.MaxAckPending)}
	}
	before := values(have.QueueSettings)
	after := values(want)
	var parts []string
	for i, field := range []string{"topics", "max_deliver", "ack_wait", "max_pending"} {
		if have.Name == "" {
			parts = append(parts, field+" "+after[i])
		} else if before[i] != after[i] {
			parts = append(parts, fmt.Sprintf("%s %s instead of %s", field, after[i], before[i]))
		}
	}
	return strings.Join(parts, ", ")
}

// planDeleteQueue plans to delete a queue. A queue with unfinished jobs needs Options.PruneQueues. The node checks that again, in
// case a job has arrived since the plan.
func (p *planner) planDeleteQueue(id bus.RoomID, q bus.ConfiguredQueue) {
	label := fmt.Sprintf("queue %s of room %s", q.Name, id)
	p.addStep(phaseRevoke, p.nextStreamKey(), "delete "+label, "", func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
		already, err := p.opts.Queues.RemoveQueue(ctx, id, q.Name, p.opts.PruneQueues)
		return bus.Change{Already: already, Verified: true}, err
	})
	p.markIrreversible()
	if q.Unfinished == 0 {
		return
	}
	p.addDetails(fmt.Sprintf("unfinished jobs: %d", q.Unfinished))
	if !p.opts.PruneQueues {
		p.refuse(label+" has unfinished jobs", "let its workers finish, or add --prune-queues")
	}
}
