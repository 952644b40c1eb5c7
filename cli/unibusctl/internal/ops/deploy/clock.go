package deploy

import (
	"context"
	"path"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// maxOperatorSkew is how far the operator's clock may differ from the nodes'. It is well within the five minutes by
// which certificates are backdated.
const maxOperatorSkew = 2 * time.Minute

// checkLocalClock returns an error if this computer's clock disagrees with a majority of the nodes, because
// certificates are issued and checked by it. It reads the nodes' clocks over ssh, which works even if all certificates
// have expired.
func (d *deployment) checkLocalClock(ctx context.Context) error {
	offsets, err := nodes.MapConcurrently(d.reachableNodes(), func(h *host) (time.Duration, error) { return h.ReadClockOffset(ctx, d.Now) })
	if err != nil {
		return err
	}

	largeOffsets := slices.DeleteFunc(slices.Clone(offsets), func(offset time.Duration) bool { return offset.Abs() <= maxOperatorSkew })
	if 2*len(largeOffsets) <= len(offsets) {
		return nil
	}

	// A positive offset means that the node's clock is ahead of ours.
	direction := "ahead of"
	if largeOffsets[0] > 0 {
		direction = "behind"
	}
	return bus.E(bus.Conflict, "this computer's clock is %s %s the nodes, so they could reject its certificates",
		bus.BriefDuration(largeOffsets[0].Abs().Round(time.Minute)), direction).
		WithHint("correct whichever clock is wrong, then run the command again")
}

func (h *host) hasNewCertificates() bool {
	return slices.ContainsFunc(h.probe.Changes, func(c remote.Change) bool { return path.Ext(c.Name) == ".crt" })
}
