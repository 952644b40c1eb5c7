package backupwatch

import (
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/internal/backup/backups"
)

var (
	stateLagDesc = prometheus.NewDesc("unibus_backup_uncopied_change_age_seconds",
		"How long the oldest access change has been waiting to be backed up, or 0 if none is waiting. Absent unless state backups "+
			"(backups of users and permissions after each change) are set up.", nil, nil)
	ageDesc = prometheus.NewDesc("unibus_backup_age_seconds",
		"Age of the newest complete backup. Missing if there is none.", nil, nil)
	offsiteAgeDesc = prometheus.NewDesc("unibus_backup_offsite_age_seconds",
		"Age of the newest complete backup that was uploaded off-site. Absent if there is none.", nil, nil)
	problemDesc = prometheus.NewDesc("unibus_backup_problem",
		"1 if full backups are overdue (late), have failed (failed) or were not uploaded off-site (not_copied). Absent unless backups are scheduled.", []string{"kind"}, nil)
)

// Describe implements prometheus.Collector.
func (*Monitor) Describe(to chan<- *prometheus.Desc) {
	to <- stateLagDesc
	to <- ageDesc
	to <- offsiteAgeDesc
	to <- problemDesc
}

// Collect implements prometheus.Collector. It exports the result of the last Refresh, and makes no requests.
func (m *Monitor) Collect(to chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, value float64, labels ...string) {
		to <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, max(0, value), labels...)
	}

	snapshot := m.lastSnapshot()
	now := m.now()
	if snapshot.operatorRun.isExpected || snapshot.scheduled.isExpected {
		gauge(stateLagDesc, snapshot.stateLag(now).Seconds())
	}

	status := snapshot.status(now)
	if status == nil {
		return
	}
	if status.Newest != nil {
		gauge(ageDesc, now.Sub(status.Newest.CreatedAt).Seconds())
	}
	if status.Offsite != nil {
		gauge(offsiteAgeDesc, now.Sub(status.Offsite.CreatedAt).Seconds())
	}

	for _, kind := range []string{backups.Late, backups.Failed, backups.NotCopied} {
		switch {
		case backups.HasProblem(*status, kind):
			gauge(problemDesc, 1, kind)
		case status.MaxAgeSeconds > 0: // backups are scheduled
			gauge(problemDesc, 0, kind)
		}
	}
}
