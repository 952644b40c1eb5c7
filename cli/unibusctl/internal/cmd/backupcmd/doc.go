// Package backupcmd defines the commands that make and read backups: backup, restore and cluster convert.
package backupcmd
