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
	"unibus.internal/internal/jsapi"
)

const (
	maxConcurrentQueries = 16
	// maxConcurrentTransfers bounds the streams whose messages are on their way.
	maxConcurrentTransfers = 4
	// Streams above maxSharedBytes take turns. The server gives up an upload whose next chunk waits for 5 s behind those of others.
	maxSharedBytes = 32 << 20

	streamNamesHint = "use the stream name KV_NAME for a key-value bucket, or OBJ_NAME for an object store"
)

// Sides are one account in the old cluster and one in unibus.
type Sides struct {
	Old, New *streamio.Client
	Account  bus.AppAccount // in unibus
	Ledger   *Ledger
	Streams  []string // only these, unless it is empty
}

// Options say how to copy.
type Options struct {
	Sides
	// Final makes the copies active, and demands that nobody uses the old streams. Without it the run is a rehearsal.
	Final bool
	// KeepReplicas names the streams that keep their number of replicas, or has AllStreams.
	KeepReplicas []string
	// Shares are those of the account. OpenExporter is called once for each account that shares an origin of these streams.
	Shares       []bus.AppShare
	OpenExporter func(context.Context, bus.AppAccount) (Exporter, error)
	// ConfirmLink is called before a final run changes anything, if a leaf node's link joins both sides. Its error ends the run.
	// It is nil for an account that allows no leaf nodes.
	ConfirmLink func() error
	// Progress gets the bytes that have been copied, Done each result, and Log why a stream will take long. They are never called at
	// the same time.
	Progress func(done, total int64)
	Done     func(Result)
	Log      func(format string, args ...any)
}

// Action is what has happened to a stream.
type Action string

// The actions.
const (
	Copied    Action = "copied"
	Activated Action = "activated" // an earlier copy was still right
	Unchanged Action = "unchanged"
	Left      Action = "left"    // a rehearsal does not touch it
	Refused   Action = "refused" // a copy would destroy or repeat messages
	InUse     Action = "in_use"  // in the old cluster, during the final run
	Failed    Action = "failed"
)

// Result is the outcome for one stream. Its numbers are those of the old stream.
type Result struct {
	Stream    string   `json:"stream"`
	Messages  uint64   `json:"messages"`
	Bytes     int64    `json:"bytes"`
	Consumers int      `json:"consumers"`
	Action    Action   `json:"done"`
	Reason    string   `json:"why,omitempty"`
	Notes     []string `json:"notes,omitempty"` // how the copy differs
}

// Report is the outcome of a run.
type Report struct {
	Account   bus.AppAccount `json:"app_account"`
	Final     bool           `json:"final"`
	Streams   []Result       `json:"streams"`
	Notes     []string       `json:"notes,omitempty"`
	ElapsedMS int64          `json:"elapsed_ms"`
	// DowntimeMS is how long the final run should take if every stream changes until then. Only a whole rehearsal has it.
	DowntimeMS int64 `json:"expected_downtime_ms,omitempty"`
	// IsLinked is set if a final run has found the old cluster linked to the account.
	IsLinked bool `json:"linked,omitempty"`
}

// Err returns an error if a stream is not as the run should leave it. Its code is bus.Unavailable if the same run may succeed later.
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

type run struct {
	Options
	jobs           []*job        // in the order of their names
	targetStreams  []*streamInfo // all that unibus had at the start
	exporters      map[bus.AppAccount]Exporter
	notes          []string
	hasBegunCopies bool
	isLinked       bool
	transfers      chan struct{} // has an item for each
	largeTransfer  sync.Mutex

	mu          sync.Mutex // guards the callbacks, done and total
	done, total int64
}

// Copy makes one run. It returns an error if it cannot begin or is interrupted; see also [Report.Err].
func Copy(ctx context.Context, o Options) (Report, error) {
	started := time.Now()
	r := &run{Options: o, transfers: make(chan struct{}, maxConcurrentTransfers)}
	defer r.closeExporters()
	for _, prepare := range []func(context.Context) error{r.plan, r.checkKept, r.checkLimits, r.checkLink, r.openExporters} {
		if err := prepare(ctx); err != nil {
			return Report{}, err
		}
	}
	prepared := time.Now() // a question may have waited for its answer
	r.execute(ctx)
	report := Report{Account: o.Account, Final: o.Final, Streams: []Result{}, Notes: r.notes, ElapsedMS: time.Since(started).Milliseconds()}
	report.IsLinked = r.isLinked
	report.DowntimeMS = r.estimateDowntime(time.Since(prepared)).Milliseconds()
	for _, j := range r.jobs {
		report.Streams = append(report.Streams, j.result)
	}
	return report, ctx.Err()
}

func (r *run) execute(ctx context.Context) {
	var open []*job
	for _, j := range r.jobs {
		if j.step == stepCopy {
			r.total += j.old.State.Bytes
		}
		if j.step == stepNone {
			j.report(ctx)
		} else {
			open = append(open, j)
		}
	}
	groups := streamio.InWaves(open, (*job).follows)
	for _, group := range slices.Backward(groups) { // remove a mirror or sourcing stream before its origin
		for _, j := range group {
			if j.step == stepCopy && j.here != nil && len(j.here.Config.Origins()) > 0 {
				j.fail(j.removeEarlier(ctx))
			}
		}
	}
	r.hasBegunCopies = true
	for _, group := range groups {
		for _, j := range group {
			j.hasEarlyReader = slices.ContainsFunc(group, func(other *job) bool { return other.follows(j) })
			j.fail(j.findOriginEnds(ctx, group))
		}
		streamio.ForEach(group, streamio.MaxConcurrentStreams, func(_ int, j *job) {
			if j.result.Action == "" {
				j.fail(j.do(ctx))
			}
			j.report(ctx)
		})
	}
	r.waitForReplicas(ctx)
	r.placeRemaining(ctx)
	r.waitForFollowers(ctx, open)
	r.findLateUse(ctx, open)
	r.releaseConsumers(ctx)
	r.noteLeftovers()
}

func (j *job) follows(origin *job) bool { return j.old.Config.Follows(origin.name()) }

// failLate reports the failure of a job that was done.
func (j *job) failLate(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		j.result.Action = ""
		j.fail(err)
		j.report(ctx)
	}
}

// waitForReplicas includes the copies of an earlier run, which may have been interrupted here.
func (r *run) waitForReplicas(ctx context.Context) {
	var names []string
	for _, j := range r.jobs {
		if j.isDone() {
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
	for _, name := range names {
		r.job(name).failLate(ctx, err)
	}
}

// releaseConsumers waits for a run in which nothing is left to repeat, because the programs stay stopped until then.
func (r *run) releaseConsumers(ctx context.Context) {
	if slices.ContainsFunc(r.jobs, func(j *job) bool { return !j.isDone() }) {
		return
	}
	notes := make([][]string, len(r.jobs))
	streamio.ForEach(r.jobs, maxConcurrentQueries, func(i int, j *job) {
		var err error
		notes[i], err = j.releaseConsumers(ctx)
		j.failLate(ctx, err)
	})
	for i, j := range r.jobs {
		for _, note := range notes[i] {
			r.notes = append(r.notes, j.name()+": "+note)
		}
	}
}

// findLateUse looks at the old streams once more. A program that writes seldom may have been quiet while its stream was being copied.
func (r *run) findLateUse(ctx context.Context, jobs []*job) {
	streamio.ForEach(jobs, maxConcurrentQueries, func(_ int, j *job) {
		if !r.Final || !j.isDone() || j.old.Config.AllowSchedules {
			return
		}
		now, err := fetchStream(ctx, r.Old, j.name())
		if err != nil { // the copy is whole all the same, and the check asks again
			return
		}
		if use := describeUse(j.record.Old, r.withoutServerWrites(ctx, j.record.Old, now)); use != "" {
			j.result.Action = InUse
			j.result.Reason = "after its copy became active, " + use + " in the old cluster"
			j.report(ctx)
		}
	})
}

// waitForFollowers lets the run end only when mirrors and sources have found their origins, which can take long if the first try fails.
func (r *run) waitForFollowers(ctx context.Context, jobs []*job) {
	late := make([]bool, len(jobs))
	streamio.ForEach(jobs, maxConcurrentQueries, func(i int, j *job) {
		if r.Final && j.isDone() && len(j.old.Config.Origins()) > 0 {
			late[i] = !j.waitForOrigins(ctx, r.New, func(name string) bool { return r.job(name) != nil })
		}
	})
	for i, j := range jobs {
		if late[i] {
			r.notes = append(r.notes, fmt.Sprintf("%s has not yet caught up with its origins, which can take two minutes", j.name()))
		}
	}
}

// noteLeftovers names the copies of streams that the old cluster has deleted since a rehearsal. They are not deleted,
// because they may be the only copies left.
func (r *run) noteLeftovers() {
	for _, s := range r.targetStreams {
		if s.isInert() && r.Final && len(r.Streams) == 0 && r.job(s.name()) == nil {
			r.notes = append(r.notes, fmt.Sprintf("%s is left from a rehearsal, and not in this old account: delete it if nobody needs it", s.name()))
		}
	}
}

func (r *run) job(name string) *job {
	i, found := slices.BinarySearchFunc(r.jobs, name, func(j *job, name string) int { return strings.Compare(j.name(), name) })
	if !found {
		return nil
	}
	return r.jobs[i]
}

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

// listStreams returns the selected streams of the old cluster, and all of unibus.
func (s Sides) listStreams(ctx context.Context) (old, here []string, err error) {
	if err := s.checkOldLogin(ctx); err != nil {
		return nil, nil, err
	}
	if old, err = s.Old.StreamNames(ctx); err != nil {
		return nil, nil, bus.E(bus.Unavailable, "%w", s.explainOld(ctx, err)).WithHint("repeat the command once JetStream in the old " +
			"cluster has a leader")
	}
	for _, name := range s.Streams {
		if !slices.Contains(old, name) {
			return nil, nil, bus.E(bus.NotFound, "the source account in the old cluster has no stream %s", name).WithHint(streamNamesHint)
		}
	}
	if len(s.Streams) > 0 {
		old = slices.Compact(slices.Sorted(slices.Values(s.Streams)))
	}
	here, err = s.New.StreamNames(ctx)
	return old, here, s.explainNew(err)
}

// checkOldLogin returns an error if the login cannot list streams, however long one waits.
func (s Sides) checkOldLogin(ctx context.Context) error {
	const (
		probeTimeout    = 2 * time.Second
		codeNoJetStream = 10039 // JetStream is not enabled for it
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
		_ = json.Unmarshal(m.Data, &response) // the real request reports what is wrong with it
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

// explainOld adds to err that it comes from the old cluster. It also names a missing permission, which shows only in
// that the server does not respond.
func (s Sides) explainOld(ctx context.Context, err error) error {
	if nc, dialErr := s.Old.Conn(ctx); dialErr == nil && errors.Is(nc.LastError(), nats.ErrPermissionViolation) {
		err = nc.LastError()
	}
	return fmt.Errorf("the old cluster: %w", err)
}

func (s Sides) explainNew(err error) error {
	if err == nil || errors.As(err, new(*bus.Error)) {
		return err
	}
	code := bus.Unavailable
	if streamio.IsRefusal(err) {
		code = bus.Conflict
	}
	return bus.E(code, "cannot use unibus account %s: %w", s.Account, err).WithHint("unibusctl status")
}
