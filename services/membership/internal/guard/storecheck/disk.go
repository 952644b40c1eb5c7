package storecheck

import (
	"context"
	"path/filepath"

	"unibus.internal/services/membership/internal/guard/storedisk"
)

// DiskRecords returns the directory with the records about the store's disk, for the store whose report is at
// reportPath.
func DiskRecords(reportPath string) storedisk.Records {
	if reportPath == DefaultReportPath {
		return storedisk.DefaultDir
	}
	return storedisk.Records(filepath.Join(filepath.Dir(reportPath), "disk"))
}

// diskProblem returns non-nil while the store's disk is missing or was swapped. The files at the store's path may then
// belong to another store, so they must be neither checked nor changed.
func (s *Store) diskProblem() *storedisk.StartBlocker {
	return DiskRecords(s.reportPath).FindLocalBlocker()
}

// checkIfDiskUsable runs checkAll, unless the store's disk is missing or was swapped. In that case it resets the
// watcher to forget the former files, and returns an empty report.
func (w *watcher) checkIfDiskUsable(ctx context.Context) Report {
	if w.diskProblem() == nil {
		return w.checkAll(ctx)
	}
	*w = *newWatcher(Open(filepath.Dir(w.root), w.reportPath, w.log, w.now))
	return Report{}
}

// withDiskProblem returns r, unless the store's disk is missing or was swapped. r may then be about another store, so
// it is replaced by a report of the disk problem.
func (s *Store) withDiskProblem(r Report) Report {
	problem := s.diskProblem()
	if problem == nil {
		return r
	}
	return Report{Exchange: problem.Exchange, Problem: "its disk is not mounted, or was exchanged"}
}
