// Package multipath lets all sessions of a front end share one unit for each volume.
package multipath
