package accessplan

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/admin"
)

// This file exports and plans the work queues of rooms.

// exportQueue returns the access file entry for a queue, without the settings that have their default value.
func exportQueue(q bus.ConfiguredQueue) accessfile.Queue {
	defaults := bus.DefaultQueueSettings(q.Name)
	entry := accessfile.Queue{
		MaxDeliver: accessfile.OmitDefault(accessfile.FormatMaxDeliver(q.MaxDeliver), accessfile.FormatMaxDeliver(defaults.MaxDeliver)),
		AckWait:    accessfile.OmitDefault(bus.BriefDuration(q.AckWait()), bus.BriefDuration(defaults.AckWait())),
	}
	if topics := slices.Sorted(slices.Values(q.Topics)); !slices.Equal(topics, defaults.Topics) {
		entry.Topics = topics
	}
	if q.MaxAckPending != defaults.MaxAckPending {
		entry.MaxPending = &q.MaxAckPending
	}
	return entry
}

// exportQueues returns the entries of a room's queues, or nil. It omits custom queues, which belong to the applications
// that have configured them.
func (s State) exportQueues(roomID bus.RoomID) (entries map[string]accessfile.Queue) {
	for _, q := range s.Queues[roomID] {
		if q.Custom {
			continue
		}
		if entries == nil {
			entries = map[string]accessfile.Queue{}
		}
		entries[q.Name] = exportQueue(q)
	}
	return entries
}

var ErrQueuesNeedAPI = bus.E(bus.Invalid, "--direct does not reach queues")

func MayHaveQueues(r bus.RoomInfo) bool {
	isState := r.Retention != nil && r.Retention.State
	return r.Status == bus.RoomActive && r.Durable && !r.Encrypted && !isState
}

// DescribeUnreadQueues returns a note that lists the rooms whose work queues could not be read, with one error as the
// cause. It returns "" if there are none.
//
// With --direct, an Invalid error is expected. Any other means that the cluster is failing. In that case the note is
// also returned as an error, failure.
func (s State) DescribeUnreadQueues() (note string, failure error) {
	var names []string
	var reportedErr error
	for _, id := range slices.Sorted(maps.Keys(s.UnreadQueues)) {
		names = append(names, string(id))

		// Until an unexpected error turns up, report the latest one. The first unexpected error is then kept, because
		// it sets failure.
		if failure == nil {
			reportedErr = s.UnreadQueues[id]
		}

		if bus.CodeOf(reportedErr) != bus.Invalid {
			failure = reportedErr
		}
	}
	if reportedErr == nil {
		return "", nil
	}

	// If there was an unexpected error, replace it with one that has the whole note.
	note = fmt.Sprintf("the queues of these rooms are unknown: %s (%v)", FormatNameList(names), reportedErr)
	if failure != nil {
		failure = bus.E(bus.Unavailable, "%s", note).WithHint("unibusctl cluster status")
	}
	return note, failure
}

// planQueues plans the work queues of a room that exists, or that an earlier step creates. With --prune, it deletes the
// queues that the file doesn't list, except custom ones that an application configured.
func (p *planner) planQueues(room bus.RoomInfo, want accessfile.Room) {
	if p.file.Version < accessfile.Version3 {
		return
	}

	roomID := room.Room
	p.setErrorLocation("rooms", roomID, "queues")
	becomesStateRoom := want.Retention != nil && want.Retention.State != nil && *want.Retention.State
	if len(want.Queues) > 0 && (becomesStateRoom || !MayHaveQueues(room)) {
		p.addProblem("room %s cannot have queues: it must be a job room, with `durable: true` and `retention: {jobs: true}`", roomID)
		return
	}

	becomesJobRoom := want.Retention != nil && want.Retention.Jobs != nil && *want.Retention.Jobs
	isJobRoom := becomesJobRoom || (room.Retention != nil && room.Retention.Jobs)

	currentQueues := map[string]bus.ConfiguredQueue{}
	for _, q := range p.Queues[roomID] {
		currentQueues[q.Name] = q
	}
	for _, name := range slices.Sorted(maps.Keys(want.Queues)) {
		p.setErrorLocation("rooms", roomID, "queues", name)
		if currentQueues[name].Name == "" && p.UnreadQueues[roomID] == nil && !isJobRoom {
			p.addProblem("queue %s is new, so room %s must be a job room, which never deletes unfinished jobs: "+
				"add `jobs: true` to its retention, or move the queue to a room that has it", name, roomID)
			continue
		}
		p.planQueue(roomID, name, want.Queues[name], currentQueues[name])
	}

	changes := queueChanges{created: CountNewQueues(p.Queues[roomID], want)}
	for _, q := range p.Queues[roomID] {
		if _, isInFile := want.Queues[q.Name]; p.opts.Prune && !isInFile && !q.Custom {
			p.planDeleteQueue(roomID, q)
			changes.deleted++
		}
	}

	if p.UnreadQueues[roomID] == nil { // otherwise no step changes the room's queues
		p.queueChanges[roomID] = changes
		p.checkQueueQuota(roomID, changes)
	}
}

// planQueue adds a step that creates or changes one work queue of a room, if it differs from its entry in the access
// file. current is zero if the queue doesn't exist.
func (p *planner) planQueue(roomID bus.RoomID, name string, entry accessfile.Queue, current bus.ConfiguredQueue) {
	want, err := entry.Settings(name)
	label := fmt.Sprintf("queue %s of room %s", name, roomID)

	// Return early if there is nothing to do, or it can't be done.
	switch {
	case err != nil:
		p.addProblem("%s: %v", label, err)
		return
	case p.opts.Queues == nil && p.Caller == "": // with --direct, there is no API for queues
		p.addManualFix("%s is neither compared nor changed: %v", label, ErrQueuesNeedAPI)
		return
	case p.UnreadQueues[roomID] != nil: // the room's queues couldn't be read
		p.addManualFix("%s is neither compared nor changed: %v", label, p.UnreadQueues[roomID])
		return
	case current.Name != "" && current.Equal(want): // unchanged
		return
	case current.Custom:
		p.addManualFix("%s differs from the file, and has settings of another NATS client, such as a backoff: change it there", label)
		return
	}

	fromNow := entry.From == "now"
	description := "create " + label
	if current.Name != "" {
		description = "change " + label
	}

	// Add the step. Steps with the same conflict key run one at a time, and nextThrottleKey cycles through a few keys,
	// so that only a few run at once.
	p.addStep(phaseIntegrations, p.nextThrottleKey(), description, "" /* confirmCommand */, func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
		already, err := p.opts.Queues.SetQueue(ctx, roomID, name, want, fromNow)
		return bus.Change{Already: already, Verified: true}, err // a queue change has no confirmation to wait for
	})
	p.lastStep().Changes = current.Name != "" // display it as a modification, not an addition
	p.addDetails(describeQueueChange(current, want))

	// Warn if unfinished jobs would be stranded by dropping their topic.
	losesTopic := slices.ContainsFunc(current.Topics, func(topic string) bool { return !slices.Contains(want.Topics, topic) })
	if losesTopic && current.Unfinished > 0 {
		p.addDetails(fmt.Sprintf("unfinished jobs: %d; no worker gets those that the new topics do not match", current.Unfinished))
	}

	// Warn if a new queue would run old jobs. p.Queues has an entry only for a room that exists already and can store
	// jobs.
	if _, mayHaveStoredJobs := p.Queues[roomID]; mayHaveStoredJobs && current.Name == "" && !fromNow {
		p.addDetails("it also takes the jobs that the room has stored, unless it has from: now")
		p.checkRenamedQueue(roomID, name, entry, want)
	}
}

// checkRenamedQueue checks whether a new queue takes over the topics of a queue that the file has dropped. A queue's
// position is stored under its name, so the new queue would run the old one's finished jobs again. That blocks the
// plan, unless the new entry says where to begin.
func (p *planner) checkRenamedQueue(roomID bus.RoomID, name string, entry accessfile.Queue, want bus.QueueSettings) {
	sharesTopic := func(topic string) bool {
		return slices.ContainsFunc(want.Topics, func(other string) bool { return wildcard.Overlaps(topic, other) })
	}

	for _, old := range p.Queues[roomID] {
		_, isInFile := p.file.Rooms[roomID].Queues[old.Name]
		if isInFile || old.Custom || old.Deliveries == 0 || !slices.ContainsFunc(old.Topics, sharesTopic) { // Custom: an application configured it; no deliveries: no finished jobs
			continue
		}

		p.addRemarks(fmt.Sprintf("jobs that queue %s has finished run again, if the room still stores them: up to %d", old.Name, old.Deliveries))
		p.markIrreversible()
		if entry.From == "" {
			p.blockApply(bus.E(bus.Invalid, "queue %s of room %s would run the finished jobs of queue %s again"+
				", because a new queue starts from the room's oldest message", name, roomID, old.Name).
				WithHint("keep the name %s; or write from: now to skip all stored jobs, or from: start to run them", old.Name))
		}
	}
}

// describeQueueChange lists the settings of a new queue, or those that change for an existing one. current is zero for
// a new queue.
func describeQueueChange(current bus.ConfiguredQueue, want bus.QueueSettings) string {
	values := func(s bus.QueueSettings) []string {
		topics := strings.Join(slices.Sorted(slices.Values(s.Topics)), " ")
		return []string{topics, accessfile.FormatMaxDeliver(s.MaxDeliver), bus.BriefDuration(s.AckWait()), strconv.Itoa(s.MaxAckPending)}
	}
	before := values(current.QueueSettings)
	after := values(want)

	var parts []string
	for i, field := range []string{"topics", "max_deliver", "ack_wait", "max_pending"} {
		if current.Name == "" {
			parts = append(parts, field+" "+after[i])
		} else if before[i] != after[i] {
			parts = append(parts, fmt.Sprintf("%s %s instead of %s", field, after[i], before[i]))
		}
	}
	return strings.Join(parts, ", ")
}

// planDeleteQueue adds a step that deletes a room's work queue. If the queue has unfinished jobs, it rejects the plan
// unless --prune-queues was given. The node checks that again, in case a job has arrived since the plan.
func (p *planner) planDeleteQueue(roomID bus.RoomID, q bus.ConfiguredQueue) {
	label := fmt.Sprintf("queue %s of room %s", q.Name, roomID)

	// Steps with the same conflict key run one at a time. nextThrottleKey cycles through a few keys, so that only a few
	// run at once.
	p.addStep(phaseRevoke, p.nextThrottleKey(), "delete "+label, "" /* confirmCommand */, func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
		already, err := p.opts.Queues.RemoveQueue(ctx, roomID, q.Name, p.opts.PruneQueues)

		// Unlike a change of access, this has no confirmation from the nodes to wait for, so it counts as Verified at
		// once.
		return bus.Change{Already: already, Verified: true}, err
	})
	p.markIrreversible()
	if q.Unfinished == 0 {
		return
	}

	p.addDetails(fmt.Sprintf("unfinished jobs: %d", q.Unfinished))
	if !p.opts.PruneQueues {
		p.rejectPlan(label+" has unfinished jobs", "let its workers finish, or add --prune-queues")
	}
}
