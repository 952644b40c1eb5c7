package streamcopy

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// This file decides how many replicas a copy gets.

const (
	clusterReplicas = 3
	// AllStreams stands for every stream in Options.KeepReplicas.
	AllStreams = "all"
)

func (j *job) wantsOldReplicaCount() bool {
	return slices.Contains(j.run.KeepReplicas, j.name()) || slices.Contains(j.run.KeepReplicas, AllStreams)
}

// targetReplicas returns the number of replicas that the stream gets in unibus.
func (j *job) targetReplicas() int {
	if j.wantsOldReplicaCount() {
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

// reviewEarlierCopy takes a second look at a stream that an earlier run has copied, and that this run plans to keep. It
// deals with --keep-replicas, which gives the copy the old stream's number of replicas instead of three.
//
// A copy that is still inactive is made again if necessary. An active copy is in use, so the user only gets a note on
// how to change its replicas.
func (j *job) reviewEarlierCopy() {
	// The plan keeps an earlier copy in two ways: by activating it, or by leaving it unchanged. Skip all other jobs.
	if j.step != stepActivate && j.result.Action != Unchanged {
		return
	}

	hasFlagChanged := j.record.KeepsReplicas != j.wantsOldReplicaCount() // j.record describes the earlier run
	needsTiming := !j.run.Final && j.record.Took == (copyTime{})         // a rehearsal estimates the downtime from how long the copy took
	switch current := j.unibus.Config.Replicas; {
	case j.unibus.isInactiveCopy() && (hasFlagChanged || needsTiming):
		// Copy the stream again, and clear the result that was planned for it.
		j.step = stepCopy
		j.result.Action = ""
	case j.wantsOldReplicaCount() && current < j.targetReplicas() && j.unibus.Config.Retention == "interest":
		// Scaling up a stream with interest retention directly loses messages.
		j.note("it is already active with %s. To scale it up safely: %s", wording.Pluralize(current, "replica"),
			bus.Command("nats stream edit %s --retention limits --replicas %d; nats stream edit %[1]s --retention interest", j.name(), j.targetReplicas()))
	case j.wantsOldReplicaCount() && current != j.targetReplicas():
		// The note advises running the command once the application itself declares the stream with that many replicas.
		j.note("it is active with %s already: %s, once its program asks for that number", wording.Pluralize(current, "replica"),
			bus.Command("nats stream edit %s --replicas %d", j.name(), j.targetReplicas()))
	}
}
