package api

import (
	"unibus.internal/bus"
	"unibus.internal/internal/natsd/appstream"
)

// addShareWarnings adds a warning to each share of a consumer between two application accounts, if acknowledging its
// messages deletes them from the stream. Both accounts see the warning. The importing account learns nothing else about
// the exporting account's stream.
func (a *api) addShareWarnings(shares []bus.AppShareInfo) {
	for i, share := range shares {
		if share.Kind != bus.ShareConsumer {
			continue
		}
		// Ignore the error: the statistics are unknown for a few seconds after startup, and that must not make the
		// account list fail.
		list, _ := a.appStats.Streams(bus.AppFiguresQuery{Account: share.From, Stream: share.Stream}, func(bus.AppAccount) bool { return true }) // the callback allows every account
		for _, origin := range list.Streams {
			if warning := appstream.DeletionWarning(share.AppShare, origin.Retention); warning != "" {
				shares[i].Warnings = append(shares[i].Warnings, warning)
			}
		}
	}
}
