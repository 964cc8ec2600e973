package PVE::Tools;

# A stand-in for Proxmox's module, which Debian lacks. It has what the plugin uses.

use v5.36;

use Exporter qw(import);
use File::Temp qw(tempfile);
use IPC::Open3 qw(open3);

our @EXPORT_OK = qw(run_command);

sub run_command ($command, %option) {
    my %file = map { $_ => scalar tempfile() } qw(input outfunc errfunc);
    my @streams = ($option{input} // '<&' . fileno $file{input}, $option{output} // '>&' . fileno $file{outfunc}, '>&' . fileno $file{errfunc});
    for my $stream (@streams) { # open3 closes the input that it gets.
        my ($mode, $number) = $stream =~ /\A(..)(\d+)\z/;
        open $file{$stream}, $mode, $number or die "$!\n"; ## no critic (RequireBriefOpen)
        $stream = $mode . fileno $file{$stream};
    }
    waitpid open3(@streams, @$command), 0;
    my $code = $? >> 8;
    for my $callback (grep { $option{$_} } qw(outfunc errfunc)) {
        seek $file{$callback}, 0, 0;
        $option{$callback}->(s/\n\z//r) for readline $file{$callback};
    }
    return $code;
}

1;
