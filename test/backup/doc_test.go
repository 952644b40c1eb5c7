// Package backup tests backups, state backups and restores.
package backup
