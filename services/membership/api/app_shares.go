package api

import (
	"unibus.internal/bus"
	"unibus.internal/internal/appstream"
)

// addShareWarnings tells both sides of each shared consumer if its acks delete messages. The importer learns nothing else of the
// exporter's stream.
func (a *api) addShareWarnings(shares []bus.AppShareInfo) {
	for i, s := range shares {
		if s.Kind != bus.ShareConsumer {
			continue
		}
		// The figures are unknown for some seconds after a start, and the list of accounts must not fail for that.
		list, _ := a.figures.Streams(bus.AppFiguresQuery{Account: s.From, Stream: s.Stream}, func(bus.AppAccount) bool { return true })
		for _, origin := range list.Streams {
			if warning := appstream.DeletionWarning(s.AppShare, origin.Retention); warning != "" {
				shares[i].Warnings = append(shares[i].Warnings, warning)
			}
		}
	}
}
