package main

import (
	"context"
	"fmt"
	"path/filepath"
	"syscall"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

func vhostCommand() *cli.Command {
	return &cli.Command{
		Name:  "vhost",
		Usage: "give volumes to virtual machines through vhost-user-blk",
		Description: `A vhost-user socket gives one volume to a virtual machine on the gateway's own host. The gateway
reads the guest's requests straight from its memory, which is several times as fast as NBD.

   curve-nbd vhost add vm1-root --group kvm
   curve-nbd volume attach-info vm1-root --for libvirt

The sockets belong to this gateway, and return after its restart and after a boot.`,
		Subcommands: []*cli.Command{vhostAddCommand(), vhostListCommand(), vhostRmCommand()},
	}
}

func vhostAddCommand() *cli.Command {
	return &cli.Command{
		Name:      "add",
		Usage:     "make a socket for a volume or a snapshot",
		ArgsUsage: "VOLUME",
		Description: `Makes the socket, and prints its path. Only the gateway's user and the members of --group may
connect. The guest's memory must be shared. Repeating the command changes nothing. Without
--shared, a guest that starts while another one runs on the disk is refused.

   curve-nbd vhost add vm1-root --group kvm
   curve-nbd vhost add installer@v1 --socket /run/vms/installer.sock`,
		Flags: resultFlags(
			&cli.StringFlag{Name: "group", Usage: "let the members of `GROUP` connect, such as the one that QEMU runs in"},
			&cli.StringFlag{Name: "socket", Usage: "listen on `PATH`", DefaultText: "in a directory beside the control socket"},
			&cli.BoolFlag{Name: "read-only", Usage: "refuse the guest's writes"},
			&cli.BoolFlag{Name: "shared", Usage: "let several guests of this host run on the disk at once, as for a cluster file system"},
			&cli.Int64Flag{Name: "block-size", Usage: "show the guest logical blocks of `BYTES`: 512 or 4096", DefaultText: "the GPT's, else the volume's, or 512 on CurveBS"},
			&cli.StringFlag{Name: "serial", Usage: "give the disk the serial number `TEXT`, of up to 20 characters", DefaultText: "one that follows from the volume"},
		),
		BashComplete: completeVolumes,
		Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) (err error) {
			req := &controlpb.VhostSocket{
				Volume: ctx.Args().First(), Group: ctx.String("group"), ReadOnly: ctx.Bool("read-only"), BlockBytes: ctx.Int64("block-size"), Serial: ctx.String("serial"),
				Shared: ctx.Bool("shared"),
			}
			if path := ctx.String("socket"); path != "" {
				if req.Path, err = filepath.Abs(path); err != nil {
					return err
				}
			}
			made, err := gw.Vhost().AddVhostSocket(deadline, req)
			if err != nil {
				return err
			}
			if !made.ReadOnly {
				noteUnrecognised(deadline, ctx, gw)
			}
			if dir := closedDir(made.Path, made.Group); dir != "" {
				say(ctx, "warning: the group %s cannot enter %s: remove the socket, and add it with --socket in another directory", plain.Name(made.Group), plain.Name(dir))
			}
			if ctx.String("output") != "table" {
				return show(ctx, vhostSocketOf(made))
			}
			_, err = fmt.Fprintln(ctx.App.Writer, made.Path)
			return err
		}),
	}
}

// closedDir returns a directory above a socket that keeps the members of a group out, or "".
func closedDir(socket, group string) string {
	gid, err := endpoint.GroupID(group)
	for dir := filepath.Dir(socket); err == nil && dir != "/"; dir = filepath.Dir(dir) {
		var s syscall.Stat_t
		if syscall.Stat(dir, &s) == nil && s.Mode&syscall.S_IXOTH == 0 && (int(s.Gid) != gid || s.Mode&syscall.S_IXGRP == 0) {
			return dir
		}
	}
	return ""
}

func vhostListCommand() *cli.Command {
	return &cli.Command{
		Name:    "list",
		Aliases: []string{"ls"},
		Usage:   "list the sockets of this gateway",
		Description: `Lists the sockets, with the number of their clients, and what has gone wrong with them lately.

   curve-nbd vhost list
   curve-nbd vhost list -o json`,
		Flags: resultFlags(),
		Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			found, err := gw.Vhost().ListVhostSockets(deadline, &controlpb.ListVhostSocketsRequest{})
			list := vhostSocketList{}
			for _, s := range found.GetSockets() {
				list = append(list, vhostSocketOf(s))
				if s.Problem != "" {
					defer say(ctx, "%s", plain.Name(s.Problem))
				}
			}
			return showOrFail(ctx, list, err)
		}),
	}
}

func vhostRmCommand() *cli.Command {
	return &cli.Command{
		Name:      "rm",
		Usage:     "remove the socket of a volume",
		ArgsUsage: "VOLUME",
		Description: `Removes the socket; the volume stays. Fails with exit code 4 while a virtual machine is connected,
unless you give --force. The guest's requests then wait until the socket is back.

   curve-nbd vhost rm vm1-root`,
		Flags:        clientFlags(&cli.BoolFlag{Name: "force", Aliases: []string{"f"}, Usage: "disconnect its clients"}),
		BashComplete: completeVolumes,
		Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			_, err := gw.Vhost().RemoveVhostSocket(deadline, &controlpb.RemoveVhostSocketRequest{Volume: ctx.Args().First(), Force: ctx.Bool("force")})
			return report(ctx, err, "removed the socket of %s; the volume stays", plain.Name(ctx.Args().First()))
		}),
	}
}

// vhostSocket is the JSON of a socket.
type vhostSocket struct {
	Volume    string `json:"volume"`
	Socket    string `json:"socket"`
	Group     string `json:"group"`
	ReadOnly  bool   `json:"read_only"`
	BlockSize int64  `json:"block_size"`
	Serial    string `json:"serial"`
	Clients   int64  `json:"clients"`
	Problem   string `json:"problem"`
	Shared    bool   `json:"shared"`
}

func vhostSocketOf(s *controlpb.VhostSocket) vhostSocket {
	return vhostSocket{s.Volume, s.Path, s.Group, s.ReadOnly, s.BlockBytes, s.Serial, s.Clients, s.Problem, s.Shared}
}

func (s vhostSocket) Table(t table.Writer) { vhostSocketList{s}.Table(t) }

type vhostSocketList []vhostSocket

func (list vhostSocketList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Volume", "Socket", "Clients", render.Minor("Group"), render.Minor("May"), render.Minor("Block"), render.Minor("Serial")})
	for _, s := range list {
		may := mayText(s.ReadOnly)
		if s.Shared {
			may += ", shared"
		}
		t.AppendRow(table.Row{s.Volume, s.Socket, s.Clients, orDash(s.Group), may, s.BlockSize, orDash(s.Serial)})
	}
}
