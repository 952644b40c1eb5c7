package doctor

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/internal/backup/backups"
)

func TestSingleReplicasAreAWarning(t *testing.T) {
	single := []bus.AppStream{{Name: "CACHE", SingleReplica: true}, {Name: "ORDERS"}}
	for name, c := range map[string]struct {
		account bus.AppAccountInfo
		silent  []string
		want    []diag.Severity
	}{
		"not accepted":       {bus.AppAccountInfo{Streams: single}, nil, []diag.Severity{diag.Warning}},
		"accepted":           {bus.AppAccountInfo{Streams: single, AcceptsSingleReplicas: true}, nil, []diag.Severity{diag.OK}},
		"replicated":         {bus.AppAccountInfo{Streams: single[1:]}, nil, []diag.Severity{diag.OK}},
		"a node is not seen": {bus.AppAccountInfo{Streams: single[1:]}, []string{"n3"}, nil},
	} {
		checker := &checker{skipped: map[string]string{}}
		checker.checkAccountReplicas(c.account, c.silent)
		if len(checker.checks) != len(c.want) || (len(c.want) > 0 && checker.checks[0].Status != c.want[0]) {
			t.Errorf("%s: got %+v, want %v", name, checker.checks, c.want)
		}
	}
}

func TestBackupMustBeApartFromTheOnlyReplica(t *testing.T) {
	now := time.Now()
	recent, old := &bus.BackupInfo{CreatedAt: now.Add(-time.Hour)}, &bus.BackupInfo{CreatedAt: now.Add(-48 * time.Hour)}
	for name, c := range map[string]struct {
		record backups.Record
		want   diag.Severity
	}{
		"same node":    {backups.Record{Nodes: map[string]backups.NodeReport{"n1": {Newest: recent}}}, diag.Warning},
		"old one":      {backups.Record{Nodes: map[string]backups.NodeReport{"n1": {Newest: recent}, "n2": {Newest: old}}}, diag.Warning},
		"another node": {backups.Record{Nodes: map[string]backups.NodeReport{"n2": {Newest: recent}}}, diag.OK},
		"off-site":     {backups.Record{Offsite: recent}, diag.OK},
	} {
		checker := &checker{Options: Options{Now: func() time.Time { return now }}}
		checker.checkBackupApart("n1", []string{"shop/CACHE"}, c.record, 28*time.Hour)
		if got := checker.checks[0].Status; got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
