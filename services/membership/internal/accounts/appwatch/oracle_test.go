package appwatch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// verdicts is all that the watchers have ever said about one trial.
type verdicts struct {
	said    map[string]bool // kinds of items, and "neighbour" for any fault of that consumer
	lost    uint64
	unacked int
}

// Workers of many habits run against random settings on three real servers, and record what becomes of each message. Every loss and
// every dead worker is reported, unless the guide says that it cannot be seen, and no healthy worker is. UNIBUS_SEED repeats the
// settings.
func TestVerdictsAgreeWithTheOracle(t *testing.T) {
	if os.Getenv("UNIBUS_FULL") == "" {
		t.Skip("left to make soak; UNIBUS_FULL=1 runs it too")
	}
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("UNIBUS_SEED"), "1"), 10, 64)
	must(t, err)
	for _, speed := range []time.Duration{10, 4, 1} {
		isJudged := true
		t.Run(fmt.Sprintf("%d times as fast", speed), func(t *testing.T) { isJudged = runOracle(t, seed, speed) })
		if isJudged {
			return
		}
	}
	t.Error("this machine cannot read the servers every ten seconds")
}

// runOracle judges nothing if the machine misses a reading at this speed: then its workers are not healthy either.
func runOracle(t *testing.T, seed uint64, speed time.Duration) (isJudged bool) {
	random := rand.New(rand.NewPCG(seed, 0))
	clock := fastClock{time.Now().Round(0), speed}
	nodes := newTrio(t)
	nc, stopJetStream := nodes.startServers(clock)
	var trials []*trial
	found := map[string]*verdicts{}
	for i := range 8 * len(habits) {
		tr := &trial{
			settings: pickSettings(random, habits[i%len(habits)]), name: fmt.Sprint("S", i), nc: nc, clock: clock, fates: map[uint64]*fate{},
		}
		tr.create(t)
		trials = append(trials, tr)
		found[tr.name] = &verdicts{said: map[string]bool{}}
	}
	watch := func(rounds int) (hasKeptUp bool) {
		for range rounds {
			nodes.now = clock.now().Add(-pollInterval)
			nodes.run(1, trioNodes...)
			collectVerdicts(nodes.watchers["n2"], found)
			clock.pass(t.Context(), pollInterval-clock.now().Sub(nodes.now))
			if clock.now().Sub(nodes.now) > 2*pollInterval {
				return false
			}
		}
		return true
	}
	watch(1)
	stop := startTrials(t.Context(), trials)
	defer func() {
		if err := stop(); err != nil && isJudged {
			t.Error(err)
		}
	}()
	if !watch(32) {
		return false
	}
	lostInTime := map[*trial]uint64{}
	for _, tr := range trials {
		lostInTime[tr] = tr.countLost(t)
	}
	if !watch(4) {
		return false
	}
	reported := 0
	for _, tr := range trials {
		v := found[tr.name]
		lost := tr.countLost(t)
		for _, fault := range append(tr.listMissed(v, lostInTime[tr]), tr.listFalseAlarms(v, lost)...) {
			t.Errorf("%s: %v has lost %d; the verdicts are %v", fault, tr, lost, *v)
		}
		reported += min(len(v.said), 1)
	}
	t.Logf("seed %d: %d of %d trials were reported", seed, reported, len(trials))
	_ = stop() // the deferred call reports its error
	nodes.checkFullDisk(stopJetStream)
	return true
}

// checkFullDisk has the server of n3 go on without JetStream, as it does when its disk is full. The streams that only it has must be
// reported, also when their last reading is old.
func (tr *trio) checkFullDisk(stopJetStream func(node string)) {
	before, _ := tr.watchers["n2"].Streams(bus.AppFiguresQuery{Limit: protocol.MaxAppFigures}, all)
	lost := slices.DeleteFunc(before.Streams, func(s bus.AppStreamInfo) bool { return s.Replicas > 1 || s.Leader != "n3" })
	if len(lost) == 0 {
		tr.t.Fatal("n3 has no stream of its own")
	}
	stopJetStream("n3")
	for range 20 {
		tr.run(1, "n1", "n2")
		if r, err := tr.watchers["n3"].pollServer(tr.t.Context()); err == nil {
			tr.watchers["n2"].receive("n3", r)
		}
	}
	items, _ := tr.watchers["n2"].Attention(all)
	for _, s := range lost {
		isNamed := func(i bus.AttentionItem) bool { return i.Stream == s.Name && i.Kind == bus.AttentionStreamUnavailable }
		if !slices.ContainsFunc(items, isNamed) {
			tr.t.Errorf("missed stream_unavailable: %s", s.Name)
		}
	}
}

func startTrials(ctx context.Context, trials []*trial) (stop func() error) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	errs := make([]error, 2*len(trials))
	for i, tr := range trials {
		running.Go(func() { errs[2*i] = tr.publish(ctx) })
		running.Go(func() { errs[2*i+1] = tr.work(ctx, tr.Habit == dead || tr.Habit.deletesConsumer()) })
	}
	return func() error {
		cancel()
		running.Wait()
		return errors.Join(errs...)
	}
}

func collectVerdicts(w *Watcher, found map[string]*verdicts) {
	items, _ := w.Attention(all)
	for _, item := range items {
		if item.Kind != bus.AttentionStreamNearlyFull {
			found[item.Stream].said[string(item.Kind)] = true
		}
	}
	list, _ := w.Consumers(bus.AppFiguresQuery{Limit: protocol.MaxAppFigures}, all)
	for _, c := range list.Consumers {
		v := found[c.Stream]
		if !c.StalledSince.IsZero() {
			v.said["consumer_stalled"] = true
		}
		if c.Name == "worker" {
			v.lost, v.unacked = c.Lost, c.Unacked
		} else if c.Condition.NeedsAttention() && c.Condition != bus.AppUnavailable {
			v.said["neighbour"] = true
		}
	}
}

// isLossHidden has the rows of the guide's table of what cannot be seen that these trials can meet.
func (tr *trial) isLossHidden(v *verdicts, lost uint64) bool {
	isSingleAttemptAmongGood := tr.MaxDeliver == 1 && tr.Habit == choking
	isOvertakenAsItWorks := tr.IsFiltered && tr.Habit == batch && tr.MaxAge > longJob-pollInterval
	isOutnumbered := tr.MaxDeliver > 1 && tr.MaxAge == 0 && tr.MaxMsgs == 0 && lost <= uint64(v.unacked)
	return isOutnumbered || isSingleAttemptAmongGood || isOvertakenAsItWorks
}

func (tr *trial) losesBacklog() bool {
	return tr.Habit == vanishing || tr.Habit == skipping || (tr.Habit == resuming && tr.Retention == "interest")
}

func (tr *trial) listMissed(v *verdicts, lost uint64) (faults []string) {
	isFinishingNothing := tr.Habit == failing || tr.Habit == hanging || tr.Habit == retrying
	isPutOff := tr.HasBackoff // by an hour, from the second delivery on
	for kind, isDue := range map[string]bool{
		"consumer_losing":    lost > 0 && tr.Habit != mistyped && !tr.Habit.deletesConsumer() && !tr.isLossHidden(v, lost),
		"consumer_stalled":   tr.Habit == dead || (isFinishingNothing && !v.said["consumer_losing"] && !isPutOff),
		"consumer_vanished":  tr.losesBacklog(),
		"consumer_repeating": tr.Habit == repeating,
		"stream_restoring":   tr.Habit == restoring,
		"stream_unmatched":   tr.Habit == mistyped && (tr.MaxAge == 0 || tr.MaxAge > time.Minute),
		"stream_losing":      tr.Habit == mistyped && lost > 0,
	} {
		if isDue && !v.said[kind] {
			faults = append(faults, "missed "+kind)
		}
	}
	return faults
}

func (tr *trial) listFalseAlarms(v *verdicts, lost uint64) (faults []string) {
	isBroken := map[habit]bool{failing: true, hanging: true, choking: true, dead: true, retrying: true}[tr.Habit] || tr.Habit.deletesConsumer()
	hasOrphans := tr.Habit == mistyped || tr.Habit == vanishing || (tr.MaxDeliver == 1 && lost > 0)
	isTrue := map[string]bool{
		"consumer_losing":    lost > 0 || tr.hasNearMiss(),
		"consumer_stalled":   isBroken || (tr.Habit == slow && lost > 0), // the server ignores "in progress" for a removed message
		"consumer_vanished":  tr.losesBacklog(),
		"consumer_repeating": tr.countRepeats() >= 50 && tr.Habit != delaying,
		"stream_restoring":   tr.Habit == restoring,
		"stream_unmatched":   hasOrphans,
		"stream_losing":      hasOrphans && lost > 0,
	}
	for kind := range v.said {
		if !isTrue[kind] {
			faults = append(faults, "false "+kind)
		}
	}
	if v.lost > lost && !tr.hasNearMiss() {
		faults = append(faults, "false count")
	}
	return faults
}
