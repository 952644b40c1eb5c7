package storecheck

import (
	"context"
	"path/filepath"

	"unibus.internal/services/membership/internal/storedisk"
)

// DiskRecords returns the records of the store's disk that belong to a report.
func DiskRecords(reportPath string) storedisk.Records {
	if reportPath == DefaultReportPath {
		return storedisk.DefaultDir
	}
	return storedisk.Records(filepath.Join(filepath.Dir(reportPath), "disk"))
}

// diskProblem is not nil while the files at the store's path may be another store. They are then neither judged nor changed.
func (s *Store) diskProblem() *storedisk.Refusal { return DiskRecords(s.reportPath).FindLocalBlocker() }

// checkIfDiskUsable is checkAll, unless the store's disk is refused. The watcher then forgets what it knows of the former files.
func (w *watcher) checkIfDiskUsable(ctx context.Context) Report {
	if w.diskProblem() == nil {
		return w.checkAll(ctx)
	}
	*w = *newWatcher(Open(filepath.Dir(w.root), w.reportPath, w.log, w.now))
	return Report{}
}

// withDiskProblem replaces a report that may be about another store.
func (s *Store) withDiskProblem(r Report) Report {
	refusal := s.diskProblem()
	if refusal == nil {
		return r
	}
	return Report{Exchange: refusal.Exchange, Problem: "its disk is not mounted, or was exchanged"}
}
