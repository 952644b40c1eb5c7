package local

// Messages about backups. A cluster on one host has no systemd units, and so no backup timers.
const (
	MakesNoBackups = "a cluster on one machine makes no backups by itself, whatever its BACKUP_ lines say"
	BackupAdvice   = "let cron run: unibusctl --direct backup create --dir DIR --keep 7 --every 24h --recipients-file FILE; " +
		"the steps: unibusctl help one-machine"
)
