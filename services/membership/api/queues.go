package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
	"unibus.internal/services/membership/internal/queues"
)

type queuePath struct {
	roomPath
	Queue string `path:"queue" json:"-"`
}

func (p *queuePath) check(*caller) error {
	_, err := bus.ParseQueueName(p.Queue)
	return err
}

// checkHasConsumers returns an error if a room cannot have queues or other consumers.
func checkHasConsumers(c *caller, id bus.RoomID) error {
	switch room, _, ok := c.state.Room(id); {
	case !ok:
		return roomNotFound(id)
	case room.Status != bus.RoomActive:
		return bus.E(bus.Conflict, "room %s is archived", id)
	case !room.Durable:
		return change.NotDurableError(id)
	}
	return nil
}

// onDurableRoom returns a handler that calls h after checkHasConsumers.
func onDurableRoom[In, Out any](h handler[In, Out]) handler[In, Out] {
	return func(a *api, ctx context.Context, c *caller, in *In) (out Out, err error) {
		if err := checkHasConsumers(c, targetOf(c, in).room); err != nil {
			return out, err
		}
		return h(a, ctx, c, in)
	}
}

// guard returns the check before each write of a request that changes no record.
func (a *api) guard(c *caller) queues.Guard {
	return func() (release func(), err error) { return a.view.Decide(c.key, c.reauthorize) }
}

// audited records the attempt and the outcome of do, which reports whether nothing had to change.
func audited(ctx context.Context, c *caller, act action, entry bus.AuditEntry, do func() (already bool, err error)) error {
	_, err := c.admin.Record(ctx, string(act), entry, func() (bus.Change, error) {
		already, err := do()
		return bus.Change{Already: already, Verified: true}, err
	})
	return err
}

func (p *queuePath) auditEntry() bus.AuditEntry {
	return bus.AuditEntry{Room: p.Room, Detail: "queue " + p.Queue}
}

type queuesResponse struct {
	Room   bus.RoomID        `json:"room"`
	Queues []bus.QueueStatus `json:"queues"`
}

func (a *api) listQueues(ctx context.Context, _ *caller, in *roomPath) (queuesResponse, error) {
	all, err := a.queues.Statuses(ctx, in.Room)
	return queuesResponse{in.Room, all}, err
}

func (a *api) showQueue(ctx context.Context, _ *caller, in *queuePath) (bus.QueueStatus, error) {
	return a.queues.Status(ctx, in.Room, in.Queue)
}

type listJobsQuery struct {
	queuePath
	Limit int `query:"limit" minimum:"1" maximum:"1000" default:"100"`
}

func (a *api) listJobs(ctx context.Context, _ *caller, in *listJobsQuery) (bus.JobList, error) {
	return a.queues.Jobs(ctx, in.Room, in.Queue, in.Limit)
}

type listDeadLettersQuery struct {
	queuePath
	Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"100"`
	After uint64 `query:"after" doc:"the value of next in the previous page"`
}

func (a *api) listDeadLetters(ctx context.Context, _ *caller, in *listDeadLettersQuery) (bus.DeadLetterList, error) {
	return a.queues.DeadLetters(ctx, in.Room, in.Queue, in.After, in.Limit)
}

type pauseResponse struct {
	Paused  bool `json:"paused"`
	Already bool `json:"already" doc:"nothing had to change"`
}

// setPaused returns the handler for queuePause or queueResume.
func setPaused(act action) handler[queuePath, pauseResponse] {
	return func(a *api, ctx context.Context, c *caller, in *queuePath) (pauseResponse, error) {
		out := pauseResponse{Paused: act == queuePause}
		err := audited(ctx, c, act, in.auditEntry(), func() (_ bool, err error) {
			out.Already, err = a.queues.SetPaused(ctx, in.Room, in.Queue, out.Paused, a.guard(c))
			return out.Already, err
		})
		return out, err
	}
}

type purgeResponse struct {
	Purged uint64 `json:"purged" doc:"the number of jobs"`
}

func (a *api) purgeQueue(ctx context.Context, c *caller, in *queuePath) (out purgeResponse, err error) {
	err = audited(ctx, c, queuePurge, in.auditEntry(), func() (already bool, err error) {
		out.Purged, err = a.queues.Purge(ctx, in.Room, in.Queue, a.guard(c))
		return out.Purged == 0, err
	})
	return out, err
}

type deadLettersRequest struct {
	queuePath
	bus.DeadLetterSelection
}

func (r *deadLettersRequest) check(c *caller) error {
	return cmp.Or(r.queuePath.check(c), r.Validate())
}

// maxAuditedJobs is how many jobs an entry of the audit log names.
const maxAuditedJobs = 10

func (r *deadLettersRequest) auditEntry() bus.AuditEntry {
	entry := r.queuePath.auditEntry()
	named := r.Jobs[:min(len(r.Jobs), maxAuditedJobs)]
	if r.All {
		entry.Detail += ", all dead letters"
	} else {
		entry.Detail += ", jobs " + strings.Trim(fmt.Sprint(named), "[]")
	}
	if more := len(r.Jobs) - len(named); more > 0 {
		entry.Detail += fmt.Sprintf(" and %d more", more)
	}
	if r.Confirm {
		entry.Detail += ", confirmed"
	}
	return entry
}

// closeDeadLetters returns the handler for queueRetry or queueDiscard.
func closeDeadLetters(act action) handler[deadLettersRequest, bus.DeadLetterResult] {
	return func(a *api, ctx context.Context, c *caller, in *deadLettersRequest) (out bus.DeadLetterResult, err error) {
		do := a.queues.Discard
		if act == queueRetry {
			do = a.queues.Retry
		}
		err = audited(ctx, c, act, in.auditEntry(), func() (already bool, err error) {
			out, err = do(ctx, in.Room, in.Queue, in.DeadLetterSelection, a.guard(c))
			return len(out.Done)+len(out.Undelayed) == 0, err
		})
		return out, err
	}
}

// queueTimeout limits a read of a queue. It is longer than an election.
const queueTimeout = 12 * time.Second

var queueErrors = []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict}

// queueOperations returns the routes for work queues. Queues are created and their jobs are taken over NATS.
func queueOperations() []operation {
	const (
		path    = "/v1/rooms/{room}/queues/{queue}"
		members = "Members who are not limited to some topics. "
		owners  = "Owners only. "
	)
	const repeats = " A job that is in no list of the response has no open dead letter, so the request can be repeated. If after is " +
		"not 0, send it again with after and through. From level 9 on."
	at := exampleMember.AddedAt
	status := bus.QueueStatus{Room: "builds", Name: "resize", Waiting: 1, OldestAt: &at, Running: 4}
	job := bus.JobInfo{Job: 17, Topic: "resize", NKey: exampleMember.NKey, Handle: exampleMember.Handle, Size: 7, Time: at, Seq: 17}
	result := bus.DeadLetterResult{Done: []uint64{17}, Unconfirmed: []bus.SkippedJob{}, Refused: []bus.SkippedJob{}, Through: 42}
	read := func(id, path, summary, detail string, response any) operationSpec {
		return operationSpec{
			id: id, method: http.MethodGet, path: path, tag: "queues", summary: summary, detail: members + detail,
			response: response, errors: queueErrors, timeout: queueTimeout,
		}
	}
	write := func(id, path, summary, detail string, body, response any) operationSpec {
		return operationSpec{
			id: id, method: http.MethodPost, path: path, tag: "queues", summary: summary, detail: owners + detail, body: body, response: response,
		}
	}
	selection := map[string]any{"jobs": []uint64{17}}
	return []operation{
		queryOperation(read("listQueues", "/v1/rooms/{room}/queues", "List the queues of a room with their backlog", "Sorted by name.",
			queuesResponse{"builds", []bus.QueueStatus{status}}), queueShow, onDurableRoom((*api).listQueues)),
		queryOperation(read("showQueue", path, "Show the backlog of a queue",
			"returned counts the waiting jobs that were delivered before, and delayed the failed ones whose retry is not due.", status),
			queueShow, onDurableRoom((*api).showQueue)),
		queryOperation(read("listJobs", path+"/jobs", "List the oldest unfinished jobs of a queue",
			"A state is waiting, running or delayed. A delivered job is listed once its worker has reported on it.",
			bus.JobList{QueueStatus: status, Jobs: []bus.UnfinishedJob{{JobInfo: job, State: bus.JobWaiting}}}),
			queueShow, onDurableRoom((*api).listJobs)),
		queryOperation(read("listDeadLetters", path+"/dead-letters", "List the dead letters of a queue",
			"Those that nobody has retried or discarded, oldest first. seq is the message that has the payload.",
			bus.DeadLetterList{
				Room: "builds", Queue: "resize", Total: 1, DeadLetters: []bus.DeadLetter{{JobInfo: job, Deliveries: 5, Reason: "max deliveries"}},
			}), queueShow, onDurableRoom((*api).listDeadLetters)),
		writeOperation(write("pauseQueue", path+"/pause", "Pause the delivery of a queue's jobs", "Running jobs go on, and new ones are stored.",
			nil, pauseResponse{Paused: true}), http.StatusOK, queuePause, onDurableRoom(setPaused(queuePause))),
		writeOperation(write("resumeQueue", path+"/resume", "Resume a paused queue", "Its workers go on by themselves.",
			nil, pauseResponse{}), http.StatusOK, queueResume, onDurableRoom(setPaused(queueResume))),
		writeOperation(write("purgeQueue", path+"/purge", "Drop all unfinished jobs of a queue",
			"Other queues still get them, and dead letters stay. Running jobs go on, but are not retried.", nil, purgeResponse{5}),
			http.StatusOK, queuePurge, onDurableRoom((*api).purgeQueue)),
		writeOperation(write("retryDeadLetters", path+"/dead-letters/retry", "Run dead letters again",
			"Name jobs, or all. Only this queue gets them. The jobs in unconfirmed need confirm."+repeats, selection, result),
			http.StatusOK, queueRetry, onDurableRoom(closeDeadLetters(queueRetry))),
		writeOperation(write("discardDeadLetters", path+"/dead-letters/discard", "Discard dead letters", "Name jobs, or all."+repeats, selection, result),
			http.StatusOK, queueDiscard, onDurableRoom(closeDeadLetters(queueDiscard))),
	}
}
