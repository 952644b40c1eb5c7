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

// maxOperatorSkew is well within the five minutes by which certificates are backdated.
const maxOperatorSkew = 2 * time.Minute

// checkOwnClock returns an error if most nodes contradict the clock of this computer, by which certificates are issued and
// checked. It asks over ssh, which works even if all certificates have expired.
func (d *deployment) checkOwnClock(ctx context.Context) error {
	offsets, err := nodes.MapConcurrently(d.reached(), func(h *host) (time.Duration, error) { return h.ReadClockOffset(ctx, d.Now) })
	if err != nil {
		return err
	}
	far := slices.DeleteFunc(slices.Clone(offsets), func(offset time.Duration) bool { return offset.Abs() <= maxOperatorSkew })
	if 2*len(far) <= len(offsets) {
		return nil
	}
	direction := "ahead of"
	if far[0] > 0 {
		direction = "behind"
	}
	return bus.E(bus.Conflict, "this computer's clock is %s %s the nodes, so they could reject its certificates",
		bus.BriefDuration(far[0].Abs().Round(time.Minute)), direction).
		WithHint("correct whichever clock is wrong, then run the command again")
}

func (h *host) hasNewCertificates() bool {
	return slices.ContainsFunc(h.probe.Changes, func(c remote.Change) bool { return path.Ext(c.Name) == ".crt" })
}
