package gate

import (
	"cmp"
	"context"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/tick"
	"unibus.internal/internal/wording"
)

const (
	verifyStallTimeout   = 5 * time.Minute
	verifyReportInterval = 30 * time.Second
	// verifyStepPause lets the node's background check take the store's lock between two steps.
	verifyStepPause = 100 * time.Millisecond
)

// SourceCheck verifies the checksums on the nodes that another node is about to copy from. Comparing the replicas
// isn't enough, because work queue and interest streams can only be compared by their counts.
type SourceCheck struct {
	dialog.Console
	Stream        string // empty for all streams
	AcceptsDamage bool   // --accept-corrupt-sources was given

	progress map[string]remote.Verification // by node
}

// Run has each source read all its files of the stream, and returns an error if any are corrupt. It only warns about
// files that can't be verified, such as encrypted ones. A second call doesn't read the files again.
func (s *SourceCheck) Run(ctx context.Context, sources []*remote.Host) error {
	if s.progress == nil {
		s.progress = map[string]remote.Verification{}
		s.Infof("verifying the checksums on %s", strings.Join(hostNames(sources), " and "))
	}
	results, err := nodes.MapConcurrently(sources, func(h *remote.Host) (remote.Verification, error) { return s.verify(ctx, h) })
	if err != nil {
		return err
	}

	for i, h := range sources {
		if results[i].Unchecked != "" && s.progress[h.Name].Unchecked == "" {
			s.WarnAlways("the checksums on %s could not all be verified: %s", h.Name, results[i].Unchecked)
		}
		s.progress[h.Name] = results[i]

		if err := s.checkIntact(h.Name, results[i].Damaged); err != nil {
			return err
		}
	}
	return nil
}

func hostNames(hosts []*remote.Host) (names []string) {
	for _, h := range hosts {
		names = append(names, h.Name)
	}
	return names
}

// checkIntact returns an error if the named source has damaged replicas, unless the operator accepts that.
func (s *SourceCheck) checkIntact(source string, damaged []string) error {
	if len(damaged) == 0 {
		return nil
	}
	if s.AcceptsDamage {
		s.WarnAlways("node %s has corrupt replicas, whose losses may be copied: %s", source, strings.Join(damaged, ", "))
		return nil
	}
	return bus.E(bus.Conflict, "nothing was copied from node %s, because it has corrupt replicas, whose losses would spread: %s",
		source, strings.Join(damaged, ", ")).
		WithHint("repair that node first: unibusctl cluster refill %s --stream %s. To continue anyway and risk losing messages, "+
			"add --accept-corrupt-sources", source, damaged[0])
}

// verify repeats h's verification step until it is done, or has found damage that ends the command.
func (s *SourceCheck) verify(ctx context.Context, h *remote.Host) (remote.Verification, error) {
	previous := s.progress[h.Name]
	advancedAt, reportedAt := s.Now(), s.Now()
	for {
		current, err := h.VerifyStore(ctx, s.Stream, previous)
		if err != nil || current.IsDone || (len(current.Damaged) > 0 && !s.AcceptsDamage) {
			return current, err
		}

		if current.ReadBytes != previous.ReadBytes {
			advancedAt = s.Now()
		}
		if s.Now().Sub(advancedAt) > verifyStallTimeout {
			return current, bus.E(bus.Unavailable, "node %s makes no progress in verifying its checksums", h.Name).
				WithHint("unibusctl cluster status; then repeat the command")
		}
		if s.Now().Sub(reportedAt) >= verifyReportInterval {
			s.Infof("%s: verified %s so far", h.Name, wording.FormatSize(current.ReadBytes))
			reportedAt = s.Now()
		}

		previous = current
		if err := tick.Pause(ctx, verifyStepPause); err != nil {
			return current, err
		}
	}
}

// FindIncompletePeer describes a node, other than the joining one, that has suspect, corrupt or incomplete replicas,
// or returns "". The joining node could copy that loss. isMoving says that its old server still runs.
func (g *Gate) FindIncompletePeer(ctx context.Context, joining string, isMoving bool) (string, error) {
	peers := g.Without(joining)
	health, err := peers.Reach.Health(ctx)
	if err != nil {
		return "", err
	}

	// Look at what the nodes report about themselves. A suspect replica (one that may be missing messages) counts only
	// if its node asks the others to wait, so drop the mere warning.
	problem, _ := checkSuspectReplicas(health, "" /* exceptNode */, false /* isStrict */)
	for _, n := range health {
		if n.DamagedReplicas > 0 {
			problem = "damage was found on " + n.Name()
		}
	}

	// Ask the servers for their faults. StoreFaults expects one response for each node in its receiver's inventory. If
	// the node is being moved, its old server still runs and responds too, so use the full inventory.
	responders := peers
	if isMoving {
		responders = g
	}
	stores, err := responders.StoreFaults(ctx)
	if err != nil {
		return "", err
	}
	return cmp.Or(problem, describeIncompleteStore(peers.Cluster, stores, "" /* exceptNode */)), nil
}
