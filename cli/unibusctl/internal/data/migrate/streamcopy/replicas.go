package streamcopy

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/wording"
)

// This file decides how many replicas a copy gets.

const (
	clusterReplicas = 3
	// AllStreams stands for every stream in Options.KeepReplicas.
	AllStreams = "all"
)

func (j *job) keepsReplicas() bool {
	return slices.Contains(j.run.KeepReplicas, j.name()) || slices.Contains(j.run.KeepReplicas, AllStreams)
}

// targetReplicas returns the number of replicas that the stream gets in unibus.
func (j *job) targetReplicas() int {
	if j.keepsReplicas() {
		return min(max(j.old.Config.Replicas, 1), clusterReplicas)
	}
	return clusterReplicas
}

// checkKeepReplicas rejects an unknown stream name in --keep-replicas. Otherwise, a typo would be noticed only when an
// application fails.
func (r *run) checkKeepReplicas(context.Context) error {
	for _, name := range r.KeepReplicas {
		if name != AllStreams && r.job(name) == nil {
			return bus.E(bus.NotFound, "--keep-replicas: there is no stream %s among the streams being copied",
				name).WithHint(streamNamesHint)
		}
	}
	return nil
}

// reviewEarlierCopy reconsiders a copy from an earlier run that would otherwise be kept. An inactive copy is made again
// if --keep-replicas has changed, or if a rehearsal needs its timing to estimate the downtime. For an active copy with
// a different number of replicas than --keep-replicas asks for, it adds a note on how to change that.
func (j *job) reviewEarlierCopy() {
	if j.step != stepActivate && j.result.Action != Unchanged { // only these two outcomes keep the earlier copy
		return
	}

	hasChoiceChanged := j.record.KeepsReplicas != j.keepsReplicas()
	lacksTiming := !j.run.Final && j.record.Took == (copyTime{})
	switch current := j.unibus.Config.Replicas; {
	case j.unibus.isInactiveCopy() && (hasChoiceChanged || lacksTiming):
		j.step = stepCopy
		j.result.Action = ""
	case j.keepsReplicas() && current < j.targetReplicas() && j.unibus.Config.Retention == "interest":
		// Scaling up a stream with interest retention directly loses messages.
		j.note("it is already active with %s. To scale it up safely: %s", wording.Pluralize(current, "replica"),
			bus.Command("nats stream edit %s --retention limits --replicas %d; nats stream edit %[1]s --retention interest", j.name(), j.targetReplicas()))
	case j.keepsReplicas() && current != j.targetReplicas():
		j.note("it is active with %s already: %s, once its program asks for that number", wording.Pluralize(current, "replica"),
			bus.Command("nats stream edit %s --replicas %d", j.name(), j.targetReplicas()))
	}
}
