// Package roomcmd has the commands for rooms, their messages and files, queues, hooks and alerts.
package roomcmd
