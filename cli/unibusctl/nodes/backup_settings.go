package nodes

// BackupSettings are the backups that the inventory declares.
type BackupSettings struct{}

func (p *inventoryParser) backupSetters() map[string]func(string) error { return nil }

func (p *inventoryParser) finishBackup() error { return nil }
