// Package migratecmd has the commands that bring existing installations and programs to unibus: migrate, import and proxy.
package migratecmd
