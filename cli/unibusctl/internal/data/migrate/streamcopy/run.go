package streamcopy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
)

const (
	maxConcurrentQueries = 16
	// maxConcurrentTransfers limits how many streams are transferred at once.
	maxConcurrentTransfers = 4
	// Streams above largeStreamBytes are transferred one at a time, because the server abandons an upload whose next
	// chunk is held up for 5 s behind those of other uploads.
	largeStreamBytes = 32 << 20

	streamNamesHint = "use the stream name KV_NAME for a key-value bucket, or OBJ_NAME for an object store"
)

// Sides are the two ends of a migration: an account in the old cluster, and one in unibus.
type Sides struct {
	Old, New *streamio.Client
	Account  bus.AppAccount // in unibus
	Ledger   *Ledger
	Streams  []string // only these, unless it is empty
}

// Options say how to copy.
type Options struct {
	Sides
	// Final activates the copies, and requires that nobody uses the old streams. Without it, the run is a rehearsal.
	Final bool
	// KeepReplicas names the streams that keep their number of replicas, or has AllStreams.
	KeepReplicas []string
	// Shares are the unibus account's shares. OpenExporter is called once for each other account that shares a stream
	// that these streams mirror or source.
	Shares       []bus.AppShare
	OpenExporter func(context.Context, bus.AppAccount) (Exporter, error)
	// AllowsLeaves says that the unibus account allows leaf nodes, so the old cluster may be linked to it. A final run
	// rejects linked sides before it changes anything, unless AcceptsLink is set.
	AllowsLeaves, AcceptsLink bool
	// Progress is called with the bytes copied so far, Done with each stream's result, and Log with the reason why a
	// stream will take long. They are never called concurrently.
	Progress func(done, total int64)
	Done     func(Result)
	Log      func(format string, args ...any)
}

// Action is what has happened to a stream.
type Action string

// The actions.
const (
	Copied    Action = "copied"
	Activated Action = "activated" // an earlier copy was still up to date
	Unchanged Action = "unchanged"
	Left      Action = "left"    // skipped, because a rehearsal doesn't touch it
	Refused   Action = "refused" // a copy would destroy or duplicate messages
	InUse     Action = "in_use"  // still used in the old cluster during the final run
	Failed    Action = "failed"
)

// Result is the outcome for one stream. Its numbers are those of the old stream.
type Result struct {
	Stream    string   `json:"stream"`
	Messages  uint64   `json:"messages"`
	Bytes     int64    `json:"bytes"`
	Consumers int      `json:"consumers"`
	Action    Action   `json:"done" doc:"The result: copied, activated (the rehearsal's copy was still current and is now in use), unchanged, left (skipped by the rehearsal), refused or in_use (both exit code 1), or failed (exit code 3)."`
	Reason    string   `json:"why,omitempty" doc:"Why the stream wasn't copied."`
	Notes     []string `json:"notes,omitempty" doc:"How the copy differs from the original."`
}

// Report is the outcome of a run.
type Report struct {
	Account   bus.AppAccount `json:"app_account"`
	Final     bool           `json:"final" doc:"True if you passed --final. Otherwise, the run was a rehearsal."`
	Streams   []Result       `json:"streams"`
	Notes     []string       `json:"notes,omitempty"`
	ElapsedMS int64          `json:"elapsed_ms"`
	// DowntimeMS estimates how long the final run will take if every stream changes before then. It is set only by a
	// rehearsal that covered all its streams.
	DowntimeMS int64 `json:"expected_downtime_ms,omitempty" doc:"After a complete rehearsal, the estimated downtime for the real migration."`
	// IsLinked is set if a final run has found the old cluster linked to the account.
	IsLinked bool `json:"linked,omitempty" doc:"After the final copy, true if your old cluster is connected to the account as a leaf node."`
	// AlreadyActive lists the streams whose copies an earlier final run has activated, and that this run didn't change.
	AlreadyActive []string `json:"-"`
}

// Err returns an error if the run didn't finish every stream. Its code is bus.Unavailable if simply running it again
// may help.
func (r Report) Err() error {
	names := map[Action][]string{}
	for _, s := range r.Streams {
		names[s.Action] = append(names[s.Action], s.Stream)
	}

	switch {
	case len(names[InUse]) > 0:
		return bus.E(bus.Conflict, "cannot finish copying the streams, because programs still use %s in the old cluster", strings.Join(names[InUse], ", ")).
			WithHint("stop all publishers and consumers, and repeat the command")
	case len(names[Refused]) > 0:
		return bus.E(bus.Conflict, "these streams were not copied: %s", strings.Join(names[Refused], ", ")).
			WithHint("fix the cause, or select the other streams with --stream. " +
				"You can delete a stream in unibus to have it copied again, " +
				"but that loses everything applications have stored or acknowledged there, so first save it with nats backup stream")
	case len(names[Failed]) > 0:
		return bus.E(bus.Unavailable, "the copy of these streams is not finished: %s", strings.Join(names[Failed], ", ")).
			WithHint("repeat the command to copy the remaining streams")
	}
	return nil
}

// run is the state of one call to Copy.
type run struct {
	Options
	jobs           []*job        // sorted by stream name
	unibusStreams  []*streamInfo // all streams that the unibus account had at the start
	exporters      map[bus.AppAccount]Exporter
	notes          []string
	hasBegunCopies bool
	isLinked       bool
	transfers      chan struct{} // semaphore that limits the concurrent transfers
	largeTransfer  sync.Mutex    // held while a large stream is transferred

	mu          sync.Mutex // guards the callbacks, done and total
	done, total int64
}

// Copy copies the selected streams to unibus, as a rehearsal or as the final run. It returns an error if it can't begin
// or is interrupted. Failures of single streams are in the report; see [Report.Err].
func Copy(ctx context.Context, o Options) (Report, error) {
	started := time.Now()
	r := &run{Options: o, transfers: make(chan struct{}, maxConcurrentTransfers)}
	defer r.closeExporters()

	// Plan the jobs and check the preconditions. The last step connects to other accounts whose streams are mirrored or
	// sourced.
	for _, prepare := range []func(context.Context) error{r.plan, r.checkKeepReplicas, r.checkLimitsAndPlanUploads, r.checkLeafLink, r.openExporters} {
		if err := prepare(ctx); err != nil {
			return Report{}, err
		}
	}

	// The downtime estimate leaves out the preparation, which may have waited for the user to answer a prompt.
	prepared := time.Now()
	r.execute(ctx)

	report := Report{Account: o.Account, Final: o.Final, Streams: []Result{}, Notes: r.notes, ElapsedMS: time.Since(started).Milliseconds()}
	report.IsLinked = r.isLinked // the old cluster is connected to the account as a leaf node or hub
	report.DowntimeMS = r.estimateDowntime(time.Since(prepared)).Milliseconds()
	for _, j := range r.jobs {
		report.Streams = append(report.Streams, j.result)
		if j.step == stepNone && j.hasActivatedCopy() {
			report.AlreadyActive = append(report.AlreadyActive, j.name())
		}
	}
	return report, ctx.Err()
}

// execute carries out the planned jobs, one for each stream, and reports the result of each. An error fails only its
// own job: j.fail records it, and ignores nil.
func (r *run) execute(ctx context.Context) {
	var pending []*job
	for _, j := range r.jobs {
		if j.step == stepCopy {
			r.total += int64(j.old.State.Bytes) // for the progress bar
		}
		if j.step == stepNone {
			j.report(ctx)
		} else {
			pending = append(pending, j)
		}
	}

	// Group the jobs into waves, so that a stream (an origin) is copied before the streams that mirror or source it.
	waves := streamio.InWaves(pending, (*job).readsFrom)

	// If unibus has earlier copies of mirroring or sourcing streams that will be copied again, remove them first, in
	// the opposite order.
	for _, wave := range slices.Backward(waves) {
		for _, j := range wave {
			if j.step == stepCopy && j.unibus != nil && len(j.unibus.Config.Origins()) > 0 {
				j.fail(j.removeExisting(ctx))
			}
		}
	}

	r.hasBegunCopies = true
	for _, wave := range waves {
		for _, j := range wave {
			// Streams that source each other share a wave. Note whether one that reads from j is copied together with
			// it.
			j.hasEarlyReader = slices.ContainsFunc(wave, func(other *job) bool { return other.readsFrom(j) })
			j.fail(j.checkOriginsCopied(ctx, wave))
		}
		streamio.ForEach(wave, streamio.MaxConcurrentStreams, func(_ int, j *job) {
			if j.result.Action == "" { // no result yet, so no step above has failed the job
				j.fail(j.execute(ctx))
			}
			j.report(ctx)
		})
	}

	// Finish the work that involves several streams.
	r.waitForReplicas(ctx)
	r.positionRemainingConsumers(ctx)
	r.waitForMirrorsAndSources(ctx, pending)
	r.checkLateActivity(ctx, pending)
	r.releaseConsumers(ctx)
	r.noteLeftovers()
}

func (j *job) readsFrom(origin *job) bool { return j.old.Config.Follows(origin.name()) }

// failIfError marks a job that had already succeeded as failed, and reports it again. It does nothing if err is nil or ctx
// is canceled.
func (j *job) failIfError(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		j.result.Action = ""
		j.fail(err)
		j.report(ctx)
	}
}

// waitForReplicas waits until the replicas of all finished copies have caught up, and fails their jobs if they don't.
// It includes the copies from an earlier run, which may have been interrupted at this step.
func (r *run) waitForReplicas(ctx context.Context) {
	var names []string
	for _, j := range r.jobs {
		if j.hasSucceeded() {
			names = append(names, j.name())
		}
	}
	if len(names) == 0 {
		return
	}

	down, err := r.New.WaitForFollowers(ctx, names)
	for _, node := range down {
		r.notes = append(r.notes, fmt.Sprintf("%s is down, and gets its replicas when it is back: keep the old cluster until then", node))
	}

	// An error fails all of these jobs, although they had succeeded. failIfError ignores nil.
	for _, name := range names {
		r.job(name).failIfError(ctx, err)
	}
}

// releaseConsumers restores the inactive thresholds of the copied consumers, so that they can expire again.
func (r *run) releaseConsumers(ctx context.Context) {
	// Applications stay stopped until a run has finished every stream, and their consumers must not expire in the
	// meantime.
	if slices.ContainsFunc(r.jobs, func(j *job) bool { return !j.hasSucceeded() }) {
		return
	}

	notes := make([][]string, len(r.jobs))
	streamio.ForEach(r.jobs, maxConcurrentQueries, func(i int, j *job) {
		var err error
		notes[i], err = j.releaseConsumers(ctx)
		j.failIfError(ctx, err)
	})

	for i, j := range r.jobs {
		for _, note := range notes[i] {
			r.notes = append(r.notes, j.name()+": "+note)
		}
	}
}

// checkLateActivity checks the old streams once more at the end of a final run, and marks a job as InUse if its old
// stream has been used since the copy. An application that rarely writes may have been quiet while its stream was being
// copied.
func (r *run) checkLateActivity(ctx context.Context, jobs []*job) {
	streamio.ForEach(jobs, maxConcurrentQueries, func(_ int, j *job) {
		if !r.Final || !j.hasSucceeded() || j.old.Config.AllowSchedules { // a stream with schedules stores messages by itself
			return
		}

		current, err := fetchStream(ctx, r.Old, j.name())
		if err != nil { // the copy is complete anyway, and "migrate check" will try again
			return
		}

		// Compare the old stream's current state with the one that was recorded for the copy. Messages that the server
		// stored by itself, such as advisories, don't count.
		if activity := describeActivity(j.record.Old, r.withoutServerWrites(ctx, j.record.Old, current)); activity != "" {
			j.result.Action = InUse
			j.result.Reason = "after its copy became active, " + activity + " in the old cluster"
			j.report(ctx)
		}
	})
}

// waitForMirrorsAndSources waits at the end of a final run for the copied mirrors and sources to catch up with their
// origin streams, and adds a note for each that hasn't. Connecting to an origin can take long if the first attempt
// fails.
func (r *run) waitForMirrorsAndSources(ctx context.Context, jobs []*job) {
	isBehind := make([]bool, len(jobs))
	streamio.ForEach(jobs, maxConcurrentQueries, func(i int, j *job) {
		if r.Final && j.hasSucceeded() && len(j.old.Config.Origins()) > 0 {
			// Of the origins in this account, wait only for those that are part of this run.
			isBehind[i] = !j.waitForOrigins(ctx, r.New, func(name string) bool { return r.job(name) != nil })
		}
	})

	for i, j := range jobs {
		if isBehind[i] {
			r.notes = append(r.notes, fmt.Sprintf("%s has not yet caught up with its origins, which can take two minutes", j.name()))
		}
	}
}

// noteLeftovers adds a note, in a final run over all streams, for each rehearsal copy whose stream no longer exists in
// the old cluster. Those copies aren't deleted, because they may be all that is left of the data.
func (r *run) noteLeftovers() {
	for _, s := range r.unibusStreams {
		if s.isInactiveCopy() && r.Final && len(r.Streams) == 0 && r.job(s.name()) == nil {
			r.notes = append(r.notes, fmt.Sprintf("%s is left from a rehearsal, and not in this old account: delete it if nobody needs it", s.name()))
		}
	}
}

// job returns the job for the named stream, or nil if the stream isn't part of this run.
func (r *run) job(name string) *job {
	i, found := slices.BinarySearchFunc(r.jobs, name, func(j *job, name string) int { return strings.Compare(j.name(), name) })
	if !found {
		return nil
	}
	return r.jobs[i]
}

// isAboutToCopy reports whether this run will copy the named stream, and hasn't started copying any stream yet.
func (r *run) isAboutToCopy(name string) bool {
	j := r.job(name)
	return !r.hasBegunCopies && j != nil && j.step == stepCopy
}

func (r *run) jobsAt(s step) []*job {
	return slices.DeleteFunc(slices.Clone(r.jobs), func(j *job) bool { return j.step != s })
}

func (r *run) addProgress(bytes int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.done += bytes
	r.Progress(min(r.done, r.total), r.total)
}

// listStreams returns the names of the selected streams in the old account, and of all streams in the unibus account.
func (s Sides) listStreams(ctx context.Context) (oldNames, unibusNames []string, err error) {
	if err := s.checkOldLogin(ctx); err != nil {
		return nil, nil, err
	}
	if oldNames, err = s.Old.StreamNames(ctx); err != nil {
		return nil, nil, bus.E(bus.Unavailable, "%w", s.wrapOldError(ctx, err)).WithHint("repeat the command once JetStream in the old " +
			"cluster has a leader")
	}

	for _, name := range s.Streams {
		if !slices.Contains(oldNames, name) {
			return nil, nil, bus.E(bus.NotFound, "the source account in the old cluster has no stream %s", name).WithHint(streamNamesHint)
		}
	}
	if len(s.Streams) > 0 {
		oldNames = slices.Compact(slices.Sorted(slices.Values(s.Streams)))
	}

	unibusNames, err = s.New.StreamNames(ctx)
	return oldNames, unibusNames, s.wrapUnibusError(err)
}

// checkOldLogin returns an error if the login to the old cluster can't list streams for a reason that retrying won't
// fix: its account has no JetStream, or it lacks permission. Other failures are left for the real request to report.
func (s Sides) checkOldLogin(ctx context.Context) error {
	const (
		probeTimeout    = 2 * time.Second
		codeNoJetStream = 10039 // JetStream is not enabled for the account
	)

	nc, err := s.Old.Conn(ctx)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var response struct{ Error jsapi.Error }
	m, err := nc.RequestWithContext(ctx, "$JS.API.STREAM.LIST", nil)
	if err == nil {
		_ = json.Unmarshal(m.Data, &response) // the real request will report a malformed response
	}

	switch {
	case errors.Is(err, nats.ErrNoResponders), response.Error.ErrCode == codeNoJetStream:
		return bus.E(bus.Invalid, "the source account in the old cluster has no JetStream, so there are no streams to copy").
			WithHint("--from with a login to the account that has the streams")
	case err != nil && errors.Is(nc.LastError(), nats.ErrPermissionViolation):
		return bus.E(bus.Forbidden, "permission denied by the old cluster: %w", nc.LastError()).
			WithHint("--from with a login that may publish to $JS.API.> and $JS.SNAPSHOT.>, and subscribe to its inbox")
	}
	return nil
}

// wrapOldError marks err as coming from the old cluster. If the connection has had a permission violation, it reports
// that instead, because the request itself would only time out.
func (s Sides) wrapOldError(ctx context.Context, err error) error {
	if nc, dialErr := s.Old.Conn(ctx); dialErr == nil && errors.Is(nc.LastError(), nats.ErrPermissionViolation) {
		err = nc.LastError()
	}
	return fmt.Errorf("the old cluster: %w", err)
}

// wrapUnibusError gives an error from the unibus account an error code and a hint, unless it is nil or already has a
// code.
func (s Sides) wrapUnibusError(err error) error {
	if err == nil || errors.As(err, new(*bus.Error)) {
		return err
	}
	code := bus.Unavailable
	if streamio.IsRejection(err) {
		code = bus.Conflict
	}
	return bus.E(code, "cannot use unibus account %s: %w", s.Account, err).WithHint("unibusctl status")
}
