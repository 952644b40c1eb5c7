// Package watchcmd has the commands that show how a cluster, its streams and its connections are doing.
package watchcmd
