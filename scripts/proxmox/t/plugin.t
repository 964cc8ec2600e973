#!/usr/bin/perl -T
# Tests the plugin through PVE::Storage, beside the gateway of CURVE_CONTROL, whose store key has been exported:
#
#   perl -T -I. -It/lib t/plugin.t [NBD-SOCKET]
#
# With a socket, the data goes through that, so the kernel needs no nbd driver. Without one, it goes through the devices
# that the plugin maps. With Proxmox's own modules, install the plugin and leave out -I.

use v5.36;

use File::Temp qw(tempfile);
use IPC::Open2 qw(open2);
use JSON qw(decode_json);
use Test::More;

use PVE::Storage;
use PVE::Tools qw(run_command);

local ($ENV{PATH}) = $ENV{PATH} =~ /(.*)/;
delete local @ENV{qw(IFS CDPATH ENV BASH_ENV)};
my ($socket) = ($ARGV[0] // '') =~ /(.+)/;

my %storage = (type => 'curve', shared => 1, content => { images => 1, rootdir => 1 });
my $cfg = { ids => { fast => { %storage, 'curve-directory' => 'pve' }, vault => { %storage, 'curve-directory' => 'pve/vault', 'curve-encrypt' => 1 } } };
my $MIB = 1 << 20;

# Calls a function of PVE::Storage.
sub pve ($function, @arguments) {
    return PVE::Storage->can($function)->($cfg, @arguments);
}

sub refused ($pattern, $function, @arguments) {
    my $error = eval { pve($function, @arguments); 1 } ? 'it has succeeded' : $@;
    return like $error, $pattern, "$function is refused";
}

sub output (@command) {
    my $text = '';
    my $collect = sub ($line) { $text .= "$line\n" };
    die "@command: $text\n" if run_command(\@command, noerr => 1, outfunc => $collect, errfunc => $collect);
    return $text;
}

sub our_name ($volid, $snapshot = undef) {
    return pve('path', $volid, $snapshot) =~ s{\A/dev/curve/}{}r;
}

sub disk ($volid, $snapshot = undef) {
    return 'nbd+unix:///' . our_name($volid, $snapshot) . "?socket=$socket" if $socket;
    pve('activate_volumes', [$volid], $snapshot);
    return scalar pve('path', $volid, $snapshot);
}

sub fill ($volid, $byte, $offset = 0) {
    return output(qw(qemu-io -f raw -c), "write -P $byte $offset 64k", disk($volid));
}

sub holds ($volid, $byte, $snapshot = undef, $offset = 0) {
    my $result = eval { output(qw(qemu-io -r -f raw -c), "read -P $byte $offset 64k", disk($volid, $snapshot)) } // $@;
    return like $result, qr{\Aread 65536/65536}, "$volid holds $byte";
}

sub allocate ($vmid, $storeid = 'fast') {
    return pve('vdisk_alloc', $storeid, $vmid, 'raw', undef, 4096);
}

sub listed (@filter) {
    return [sort map { $_->{volid} } pve('vdisk_list', 'fast', @filter)->{fast}->@*];
}

subtest 'disks are made, listed and removed' => sub {
    is_deeply listed(), [], 'a new storage is empty';
    is allocate(100), "fast:vm-100-disk-$_" for 0, 1;
    is pve('vdisk_alloc', 'fast', 101, 'raw', 'vm-101-cloudinit', 528), 'fast:vm-101-cloudinit';
    output(qw(curve-nbd volume create pve/other 1M));
    is_deeply listed(100), ['fast:vm-100-disk-0', 'fast:vm-100-disk-1'];
    is_deeply listed(undef, ['fast:vm-101-cloudinit']), ['fast:vm-101-cloudinit'];
    fill('fast:vm-101-cloudinit', 1);
    my ($size, $format, $used) = pve('volume_size_info', 'fast:vm-101-cloudinit');
    ok $size == 528 << 10 && $format eq 'raw' && $used > 0, 'its size and its use';
    pve('vdisk_free', $_) for map { ("fast:$_") x 2 } qw(vm-100-disk-0 vm-100-disk-1 vm-101-cloudinit);
    is_deeply listed(), [];
    like output(qw(curve-nbd volume recycled)), qr{pve/vm-101-cloudinit};
};

subtest 'bad input gets its cause and cure' => sub {
    my $volid = allocate(110);
    refused qr/only raw disks/, 'vdisk_alloc', 'fast', 110, 'qcow2', undef, 4096;
    refused qr/begin it with vm-110-/, 'vdisk_alloc', 'fast', 110, 'raw', 'vm-111-disk-0', 4096;
    refused qr/write vm-ID-NAME/, 'vdisk_alloc', 'fast', 110, 'raw', $_, 4096 for 'vm-110-a@b', 'vm-110-x/../y', "vm-110-x\n";
    refused qr/already exists/, 'vdisk_alloc', 'fast', 110, 'raw', 'vm-110-disk-0', 4096;
    refused qr/needs a template or a snapshot/, 'vdisk_clone', $volid, 111;
    refused qr/not found/, 'volume_snapshot_rollback', $volid, 'none';
    refused qr/not found/, 'rename_volume', 'fast:vm-110-disk-9', 111;
};

subtest 'a disk grows, and goes back to a snapshot' => sub {
    my $volid = allocate(120);
    fill($volid, 1);
    pve('volume_snapshot', $volid, 'monday') for 1, 2;
    pve('volume_resize', $volid, 8 * $MIB, 1) for 1, 2;
    fill($volid, 2, $_) for 0, 7 * $MIB;
    refused qr/exists, with older data/, 'volume_snapshot', $volid, 'monday';
    holds($volid, 1, 'monday');
    holds($volid, 2, undef, 7 * $MIB);
    pve('volume_snapshot_rollback', $volid, 'monday') for 1, 2;
    holds($volid, 1);
    pve('volume_resize', $volid, 6 * $MIB, 0);
    is scalar pve('volume_size_info', $volid), 8 * $MIB, 'it does not shrink';
    my $clone = pve('vdisk_clone', $volid, 121, 'monday');
    pve('volume_snapshot_delete', $volid, 'monday') for 1, 2;
    holds($clone, 1);
    is_deeply listed(121), [$clone];
};

subtest 'a template has linked clones' => sub {
    my $volid = allocate(130);
    fill($volid, 3);
    fill($volid, 2, $MIB);
    is pve('vdisk_create_base', $volid), 'fast:base-130-disk-0' for 1, 2;
    ok pve('volume_has_feature', 'clone', 'fast:base-130-disk-0') && !pve('volume_has_feature', 'snapshot', 'fast:base-130-disk-0');
    my $clone = pve('vdisk_clone', 'fast:base-130-disk-0', 131);
    is $clone, 'fast:vm-131-disk-0';
    holds($clone, 3);
    fill($clone, 4);
    holds('fast:base-130-disk-0', 3);
    is pve('rename_volume', $clone, 132, 'vm-132-disk-0'), 'fast:vm-132-disk-0' for 1, 2;
    pve('vdisk_free', 'fast:base-130-disk-0');
    is_deeply listed(132), ['fast:vm-132-disk-0'];
    holds('fast:vm-132-disk-0', 4);
    holds('fast:vm-132-disk-0', 2, undef, $MIB);
};

subtest 'a disk that cannot become a template keeps its name' => sub {
    my $volid = allocate(135);
    pve('volume_snapshot', $volid, '__base__');
    fill($volid, 3);
    refused qr/with older data/, 'vdisk_create_base', $volid;
    is_deeply listed(135), [$volid];
};

subtest 'a disk moves into an encrypted storage' => sub {
    my $volid = allocate(140);
    fill($volid, 5, 3 * $MIB);
    my $stream = tempfile();
    pve('volume_export', $stream, $volid, 'raw+size');
    is -s $stream, 8 + 4 * $MIB;
    my $import = sub ($name, $may_rename = 0) {
        sysseek $stream, 0, 0;
        return ('volume_import', $stream, "vault:$name", 'raw+size', undef, undef, 0, $may_rename);
    };
    is pve($import->('vm-140-disk-0', 1)), "vault:vm-140-disk-$_" for 0, 1;
    refused qr/exists/, $import->('vm-140-disk-0');
    holds('vault:vm-140-disk-1', 5, undef, 3 * $MIB);
    holds(pve('vdisk_clone', pve($import->('base-141-disk-0')), 142), 5, undef, 3 * $MIB);
    ok decode_json(output(qw(curve-nbd volume info -o json), our_name($_)))->{encrypted}, "$_ is encrypted" for 'vault:vm-140-disk-0', allocate(143, 'vault');
    is_deeply listed(140), [$volid], 'a storage does not list one below it';
    truncate $stream, 8 + $MIB;
    refused qr/ended after $MIB of/, $import->('vm-144-disk-0');
    unlike output(qw(curve-nbd volume list)), qr/144/;
};

subtest 'a rollback that would fail is refused before any disk of the guest changes' => sub {
    my $volid = allocate(145);
    pve('volume_snapshot', $volid, 'monday');
    ok pve('volume_rollback_is_possible', $volid, 'monday');
    refused qr/not found/, 'volume_rollback_is_possible', $volid, 'none';
    return if !$socket;
    my $pid = open2(my $answers, my $commands, qw(qemu-io -f raw), disk($volid));
    print {$commands} "write 0 4k\n";
    like scalar <$answers>, qr/wrote/;
    refused qr/clients besides/, 'volume_rollback_is_possible', $volid, 'monday';
    close $commands or die "qemu-io: $!\n";
    waitpid $pid, 0;
};

subtest 'the status shows the space, or why there is none' => sub {
    my $info = pve('storage_info')->{fast};
    ok $info->{active} && $info->{avail} > 0 && $info->{total} == $info->{avail} + $info->{used};
    my $warnings = '';
    local $SIG{__WARN__} = sub ($text) { $warnings .= $text };
    local $cfg->{ids}{fast}{'curve-pool'} = 'none';
    ok !pve('storage_info')->{fast}{active};
    like $warnings, qr/no pool none/;
    local $ENV{CURVE_CONTROL} = "$ENV{CURVE_CONTROL}.away";
    ok !pve('storage_info')->{vault}{active};
    like $warnings, qr/gateway/;
};

subtest 'a container keeps its mounted disk' => sub {
    plan skip_all => 'it needs devices' if $socket;
    my $volid = allocate(150);
    my $device = pve('map_volume', $volid);
    my $directory = File::Temp->newdir;
    output(qw(mkfs.ext4 -q), $device);
    output('mount', $device, "$directory");
    pve('volume_snapshot', $volid, 'vzdump');
    pve('volume_resize', $volid, 16 * $MIB, 1);
    is output(qw(blockdev --getsize64), $device), 16 * $MIB . "\n", 'the device has grown';
    refused qr/mounted/, 'vdisk_free', $volid;
    ok pve('volume_rollback_is_possible', $volid, 'vzdump'), 'Proxmox asks before it stops the guest';
    refused qr/mounted/, 'volume_snapshot_rollback', $volid, 'vzdump';
    output('umount', "$directory");
    output(qw(mount -o), 'ro,noload', pve('map_volume', $volid, 'vzdump'), "$directory");
    output('umount', "$directory");
    pve('deactivate_volumes', [$volid]) for 1, 2;
    pve('vdisk_free', $volid);
    unlike output(qw(curve-nbd list-mapped)), qr/150/;
};

done_testing;
