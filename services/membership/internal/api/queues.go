package api

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/rooms/queues"
)

type queuePath struct {
	roomPath
	Queue string `path:"queue" json:"-"`
}

func (p *queuePath) check(*caller) error {
	_, err := bus.ParseQueueName(p.Queue)
	return err
}

// checkSupportsConsumers returns an error unless the room can have queues or other consumers, which requires an active,
// durable room.
func checkSupportsConsumers(c *caller, id bus.RoomID) error {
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

// onDurableRoom wraps h, so that it runs only if the room in the request is active and durable.
func onDurableRoom[In, Out any](h handler[In, Out]) handler[In, Out] {
	return func(a *api, ctx context.Context, c *caller, in *In) (out Out, err error) {
		if err := checkSupportsConsumers(c, targetOf(c, in).room); err != nil {
			return out, err
		}
		return h(a, ctx, c, in)
	}
}

// writeGuard returns a function that authorizes the caller again. Queue operations call it before each write. They
// change no access records, so the check that precedes each write of a record doesn't cover them.
func (a *api) writeGuard(c *caller) queues.Guard {
	return func() (release func(), err error) { return a.view.Decide(c.key, c.reauthorize) }
}

// runAudited calls apply, and records the attempt and its outcome in the audit log. apply reports whether there was
// nothing to change.
func runAudited(ctx context.Context, c *caller, act action, entry bus.AuditEntry, apply func() (already bool, err error)) error {
	_, err := c.admin.Record(ctx, string(act), entry, func() (bus.Change, error) {
		already, err := apply()
		return bus.Change{Already: already, Verified: true}, err // affects nobody's access, so there is nothing to confirm
	})
	return err
}

func (p *queuePath) auditEntry() bus.AuditEntry {
	return bus.AuditEntry{Room: p.Room, Detail: "queue " + p.Queue}
}

type queuesResponse struct {
	Room   bus.RoomID        `json:"room" doc:"The ID of the room whose work queues are listed."`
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
	Limit int `query:"limit" minimum:"1" maximum:"1000" default:"100" doc:"The maximum number of items to return."`
}

func (a *api) listJobs(ctx context.Context, _ *caller, in *listJobsQuery) (bus.JobList, error) {
	return a.queues.Jobs(ctx, in.Room, in.Queue, in.Limit)
}

type listDeadLettersQuery struct {
	queuePath
	Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"100" doc:"The maximum number of items to return."`
	After uint64 `query:"after" doc:"The pagination cursor. To get the next page, pass the value of next from the previous response."`
}

func (a *api) listDeadLetters(ctx context.Context, _ *caller, in *listDeadLettersQuery) (bus.DeadLetterList, error) {
	return a.queues.DeadLetters(ctx, in.Room, in.Queue, in.After, in.Limit)
}

type pauseResponse struct {
	Paused  bool `json:"paused"`
	Already bool `json:"already" doc:"True if the queue was already in the requested state."`
}

// setPaused returns the handler that pauses or resumes a work queue. act is queuePause or queueResume.
func setPaused(act action) handler[queuePath, pauseResponse] {
	return func(a *api, ctx context.Context, c *caller, in *queuePath) (pauseResponse, error) {
		out := pauseResponse{Paused: act == queuePause}
		err := runAudited(ctx, c, act, in.auditEntry(), func() (_ bool, err error) {
			out.Already, err = a.queues.SetPaused(ctx, in.Room, in.Queue, out.Paused, a.writeGuard(c))
			return out.Already, err
		})
		return out, err
	}
}

type purgeResponse struct {
	Purged uint64 `json:"purged" doc:"The number of jobs that were dropped."`
}

func (a *api) purgeQueue(ctx context.Context, c *caller, in *queuePath) (out purgeResponse, err error) {
	err = runAudited(ctx, c, queuePurge, in.auditEntry(), func() (already bool, err error) {
		out.Purged, err = a.queues.Purge(ctx, in.Room, in.Queue, a.writeGuard(c))
		return out.Purged == 0, err
	})
	return out, err
}

type deadLettersRequest struct {
	queuePath
	bus.DeadLetterSelection
}

func (r *deadLettersRequest) check(c *caller) error {
	if err := r.queuePath.check(c); err != nil {
		return err
	}
	return r.Validate()
}

// maxAuditedJobs is the most jobs that one audit log entry lists.
const maxAuditedJobs = 10

// auditEntry describes the selected dead letters (jobs that have failed permanently) for the audit log. It adds text
// such as ", jobs 17 18, confirmed" to the queue's entry.
func (r *deadLettersRequest) auditEntry() bus.AuditEntry {
	entry := r.queuePath.auditEntry()
	listed := r.Jobs[:min(len(r.Jobs), maxAuditedJobs)]
	if r.All {
		entry.Detail += ", all dead letters"
	} else {
		entry.Detail += ", jobs " + strings.Trim(fmt.Sprint(listed), "[]")
	}

	if more := len(r.Jobs) - len(listed); more > 0 {
		entry.Detail += fmt.Sprintf(" and %d more", more)
	}
	if r.Confirm {
		entry.Detail += ", confirmed"
	}
	return entry
}

// resolveDeadLetters returns the handler that retries or discards a queue's dead letters, the jobs that have failed
// permanently. act is queueRetry or queueDiscard.
func resolveDeadLetters(act action) handler[deadLettersRequest, bus.DeadLetterResult] {
	return func(a *api, ctx context.Context, c *caller, in *deadLettersRequest) (out bus.DeadLetterResult, err error) {
		retryOrDiscard := a.queues.Discard
		if act == queueRetry {
			retryOrDiscard = a.queues.Retry
		}

		err = runAudited(ctx, c, act, in.auditEntry(), func() (already bool, err error) {
			out, err = retryOrDiscard(ctx, in.Room, in.Queue, in.DeadLetterSelection, a.writeGuard(c))
			return len(out.Done)+len(out.Undelayed) == 0, err // nothing changed if no job was retried, discarded or made due early
		})
		return out, err
	}
}

// queueTimeout limits a read of a queue. It is longer than an election.
const queueTimeout = 12 * time.Second

var queueErrors = []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict}

// queueOperations returns the routes for inspecting and managing work queues. Workers create queues and fetch jobs over
// NATS. The texts become the OpenAPI document.
func queueOperations() []operation {
	const (
		path        = "/v1/rooms/{room}/queues/{queue}"
		membersNote = "Available to room members who aren't restricted to some of the room's topics (message labels). "
		ownersNote  = "Available to the room's owners. "
	)

	// repeatNote ends the descriptions of the two routes that retry or discard dead letters.
	const repeatNote = " Jobs that were already retried or discarded are ignored, so repeating the request is safe. If " +
		"the response's `after` isn't 0, the request ran out of time. To continue, send it again with the response's " +
		"`after` and `through`, which mark the range that remains."

	// These are the examples for the OpenAPI document.
	at := exampleMember.AddedAt
	status := bus.QueueStatus{Room: "builds", Name: "resize", Waiting: 1, OldestAt: &at, Running: 4}
	job := bus.JobInfo{Job: 17, Topic: "resize", NKey: exampleMember.NKey, Handle: exampleMember.Handle, Size: 7, Time: at, Seq: 17}
	result := bus.DeadLetterResult{Done: []uint64{17}, Unconfirmed: []bus.SkippedJob{}, Refused: []bus.SkippedJob{}, Through: 42}

	readSpec := func(id, path, summary, detail string, response any) route.Spec {
		return route.Spec{
			ID: id, Method: http.MethodGet, Path: path, Tag: "queues", Summary: summary, Detail: membersNote + detail,
			Response: response, Errors: queueErrors, Timeout: queueTimeout,
		}
	}
	writeSpec := func(id, path, summary, detail string, body, response any) route.Spec {
		return route.Spec{
			ID: id, Method: http.MethodPost, Path: path, Tag: "queues", Summary: summary, Detail: ownersNote + detail, Body: body, Response: response,
		}
	}

	selection := map[string]any{"jobs": []uint64{17}} // an example request body
	return []operation{
		// The routes that only read.
		queryOperation(readSpec("listQueues", "/v1/rooms/{room}/queues", "List a room's work queues and their job counts",
			"Queues are sorted by name.",
			queuesResponse{"builds", []bus.QueueStatus{status}}), queueShow, onDurableRoom((*api).listQueues)),
		queryOperation(readSpec("showQueue", path, "Show a work queue's job counts",
			"Returns how many jobs are waiting, running, due to be retried and permanently failed.", status),
			queueShow, onDurableRoom((*api).showQueue)),
		queryOperation(readSpec("listJobs", path+"/jobs", "List a queue's oldest unfinished jobs",
			"A job is a room message that the queue gives to one worker. A job that was just delivered is missing from the "+
				"list until its worker reports its status.",
			bus.JobList{QueueStatus: status, Jobs: []bus.UnfinishedJob{{JobInfo: job, State: bus.JobWaiting}}}),
			queueShow, onDurableRoom((*api).listJobs)),
		queryOperation(readSpec("listDeadLetters", path+"/dead-letters", "List a queue's permanently failed jobs (dead letters)",
			"A job is a room message that a work queue gave to a worker. Returns the failed jobs that nobody has retried "+
				"or discarded, oldest first. To get a job's payload, read the room's message whose sequence number is the "+
				"entry's `seq`.",
			bus.DeadLetterList{
				Room: "builds", Queue: "resize", Total: 1, DeadLetters: []bus.DeadLetter{{JobInfo: job, Deliveries: 5, Reason: "max deliveries"}},
			}), queueShow, onDurableRoom((*api).listDeadLetters)),
		// The routes that change a queue.
		writeOperation(writeSpec("pauseQueue", path+"/pause", "Pause a work queue",
			"No more jobs are delivered until you resume the queue. Running jobs continue, and new jobs are still "+
				"stored.",
			nil, pauseResponse{Paused: true}), http.StatusOK, queuePause, onDurableRoom(setPaused(queuePause))),
		writeOperation(writeSpec("resumeQueue", path+"/resume", "Resume a paused work queue",
			"The queue's workers start receiving jobs again automatically.",
			nil, pauseResponse{}), http.StatusOK, queueResume, onDurableRoom(setPaused(queueResume))),
		writeOperation(writeSpec("purgeQueue", path+"/purge", "Drop all of a queue's unfinished jobs",
			"The room's other queues still process the same messages, and the records of permanently failed jobs (dead "+
				"letters) are kept. Running jobs continue, but aren't retried if they fail.", nil, purgeResponse{5}),
			http.StatusOK, queuePurge, onDurableRoom((*api).purgeQueue)),
		writeOperation(writeSpec("retryDeadLetters", path+"/dead-letters/retry", "Retry permanently failed jobs (dead letters)",
			"Either list the sequence numbers of the jobs (the queue's messages) in `jobs`, or set `all`. The room's other "+
				"queues don't receive the retries. A job is skipped and listed in `unconfirmed` if its headers were lost, or "+
				"if its sender has been revoked, because it may have been sent with a stolen key. Set `confirm` to retry it "+
				"anyway."+repeatNote, selection, result),
			http.StatusOK, queueRetry, onDurableRoom(resolveDeadLetters(queueRetry))),
		writeOperation(writeSpec("discardDeadLetters", path+"/dead-letters/discard", "Discard permanently failed jobs (dead letters)",
			"Either list the sequence numbers of the jobs (the queue's messages) in `jobs`, or set `all`."+repeatNote,
			selection, result),
			http.StatusOK, queueDiscard, onDurableRoom(resolveDeadLetters(queueDiscard))),
	}
}
