package streamcopy

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file decides how many replicas a copy gets.

const (
	replicas = 3
	// AllStreams stands for every stream in Options.KeepReplicas.
	AllStreams = "all"
)

func (j *job) keepsReplicas() bool {
	return slices.Contains(j.run.KeepReplicas, j.name()) || slices.Contains(j.run.KeepReplicas, AllStreams)
}

func (j *job) replicas() int {
	if j.keepsReplicas() {
		return min(max(j.old.Config.Replicas, 1), replicas)
	}
	return replicas
}

// checkKept refuses a mistyped name, which would otherwise show only when a program fails.
func (r *run) checkKept(context.Context) error {
	for _, name := range r.KeepReplicas {
		if name != AllStreams && r.job(name) == nil {
			return bus.E(bus.NotFound, "--keep-replicas: there is no stream %s among the streams being copied",
				name).WithHint(streamNamesHint)
		}
	}
	return nil
}

// reviewEarlierCopy replaces the copy of a rehearsal that had another choice of replicas, or that has not measured its time.
func (j *job) reviewEarlierCopy() {
	if j.step != stepActivate && j.result.Action != Unchanged {
		return
	}
	isOtherChoice := j.record.KeepsReplicas != j.keepsReplicas()
	lacksTime := !j.run.Final && j.record.Took == (copyTime{})
	switch has := j.here.Config.Replicas; {
	case j.here.isInert() && (isOtherChoice || lacksTime):
		j.step = stepCopy
		j.result.Action = ""
	case j.keepsReplicas() && has < j.replicas() && j.here.Config.Retention == "interest": // raising it directly loses messages
		j.note("it is already active with %s. To scale it up safely: %s", term.Pluralize(has, "replica"),
			bus.Command("nats stream edit %s --retention limits --replicas %d; nats stream edit %[1]s --retention interest", j.name(), j.replicas()))
	case j.keepsReplicas() && has != j.replicas():
		j.note("it is active with %s already: %s, once its program asks for that number", term.Pluralize(has, "replica"),
			bus.Command("nats stream edit %s --replicas %d", j.name(), j.replicas()))
	}
}
