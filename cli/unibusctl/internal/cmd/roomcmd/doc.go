// Package roomcmd defines the unibusctl commands for rooms, which are message channels with their own member lists. It
// also covers the features built on rooms: files, work queues, webhooks and alerts.
package roomcmd
