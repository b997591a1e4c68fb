//! Starts one process of a session, or one forwarded connection, and holds its streams.

use std::{
    io,
    net::TcpStream,
    os::{
        fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd},
        unix::{net::UnixStream, process::CommandExt as _},
    },
    path::Path,
    process::Command,
    time::Duration,
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, FdFlag, fcntl},
    libc,
    pty::{Winsize, openpty},
    sys::{
        socket::{Shutdown, shutdown},
        termios::{InputFlags, OutputFlags, SetArg, tcgetattr, tcsetattr},
    },
    unistd::{Uid, fchown, getppid, setsid, write},
};
use rowen_api::v1::Terminal;

use super::{affinity, listeners, pipe::Pipe};
use crate::{
    shim::{
        children::{command_for, open_logs},
        log_file::LogFile,
        program::{self, StartError},
    },
    spec::Spec,
};

const CONNECT_LIMIT: Duration = Duration::from_secs(5);
const CTRL_D: &[u8] = b"\x04";

#[derive(Default)]
pub(super) struct Task {
    /// The process, until it has exited. It leads its own process group.
    pub(super) pid: Option<i32>,
    pub(super) input: Option<Pipe>,
    /// Standard output and standard error, until each has ended.
    pub(super) outputs: [Option<Pipe>; 2],
    pub(super) logs: Option<[LogFile; 2]>,
    pub(super) pmi: Option<Pipe>,
    /// Closing a terminal would hang it up, so this stays open.
    pub(super) terminal: Option<OwnedFd>,
}

impl Task {
    /// Starts process `local` of `spec`. Its output is also logged in `log_dir`, unless it has a terminal.
    pub(super) fn spawn(
        spec: &mut Spec,
        local: usize,
        terminal: Option<&Terminal>,
        has_pmi: bool,
        log_dir: Option<&Path>,
    ) -> Result<Task, StartError> {
        let failed =
            |error: io::Error| format!("cannot create the streams of the process: {error}");
        let logs = log_dir
            .filter(|_| terminal.is_none())
            .map(|dir| open_logs(spec, local, dir))
            .transpose()?;
        let mut task = Task { logs, ..Task::default() };
        let pmi = has_pmi.then(|| task.open_pmi()).transpose().map_err(failed)?;
        let env = &mut spec.processes[local];
        env.extend(pmi.as_ref().map(|socket| ("PMI_FD".into(), socket.as_raw_fd().to_string())));
        if let Some(terminal) = terminal {
            env.entry("TERM".into()).or_insert_with(|| terminal.name.clone());
        }
        let is_unbuffered = env.remove(rowen_session::unbuffered::VARIABLE).is_some();
        if let Some(container) = &mut spec.container {
            container.has_terminal = terminal.is_some();
        }
        let program = program::find(spec, local)?;
        let mut command = command_for(spec, &program)?;
        match terminal {
            Some(terminal) => task.open_terminal(&mut command, spec, terminal),
            None => task.open_pipes(&mut command, spec, is_unbuffered),
        }
        .map_err(failed)?;
        lead_session(&mut command, terminal.is_some());
        affinity::apply(&mut command, spec, local);
        let child = command.spawn().map_err(|error| {
            program::cannot_start(spec, &program.words[0], &program.file, &error)
        })?;
        task.pid = Some(child.id() as i32);
        Ok(task)
    }

    /// Connects to a port of the task. The socket belongs to the job's user, so the node's firewall rules for that user
    /// apply.
    pub(super) fn connect(spec: &Spec, port: u32) -> Result<Task, String> {
        let address = u16::try_from(port).map_err(io::Error::other);
        let address = address.and_then(|port| listeners::address(getppid().as_raw(), port));
        let connect = || {
            let stream = TcpStream::connect_timeout(&address?, CONNECT_LIMIT)?;
            stream.set_nodelay(true)?;
            let (input, output) = (Pipe::new(stream.try_clone()?)?, Pipe::new(stream)?);
            Ok(Task { input: Some(input), outputs: [Some(output), None], ..Task::default() })
        };
        let connected: io::Result<Task> = match &spec.user {
            Some(user) => user.sees(connect).flatten(),
            None => connect(),
        };
        connected.map_err(|error| format!("cannot connect to port {port}: {error}"))
    }

    /// Ends the input, once all of it has been written.
    pub(super) fn end_input(&mut self) {
        if let Some(input) = self.input.take_if(|input| input.backlog() == 0) {
            let _ = shutdown(input.as_fd().as_raw_fd(), Shutdown::Write);
        }
    }

    /// A terminal's input has no lasting end. One Ctrl-D can merely end a line, or be lost when a shell enters raw mode.
    pub(super) fn repeat_end_of_input(&self) {
        if let Some(terminal) = self.terminal.as_ref().filter(|_| self.input.is_none()) {
            let _ = write(terminal, CTRL_D);
        }
    }

    pub(super) fn resize(&self, size: &Terminal) {
        if let Some(terminal) = &self.terminal {
            #[expect(unsafe_code, reason = "the call only reads the structure")]
            unsafe {
                libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, &window(size));
            }
        }
    }

    /// Returns the process's end of the socket. The supervisor starts one process at a time, so no other inherits it.
    fn open_pmi(&mut self) -> io::Result<UnixStream> {
        let (ours, theirs) = UnixStream::pair()?;
        inherit(theirs.as_fd(), true)?;
        self.pmi = Some(Pipe::new(ours)?);
        Ok(theirs)
    }

    fn open_pipes(
        &mut self,
        command: &mut Command,
        spec: &Spec,
        is_unbuffered: bool,
    ) -> io::Result<()> {
        let (stdin, stderr) = (io::pipe()?, io::pipe()?);
        let stdout = match is_unbuffered {
            true => output_terminal()?,
            false => io::pipe().map(|(reader, writer)| (reader.into(), writer.into()))?,
        };
        for fd in [stdin.0.as_fd(), stdout.1.as_fd(), stderr.1.as_fd()] {
            give(fd, spec)?;
        }
        command.stdin(stdin.0).stdout(stdout.1).stderr(stderr.1);
        self.input = Some(Pipe::new(stdin.1)?);
        self.outputs = [Some(Pipe::new(stdout.0)?), Some(Pipe::new(stderr.0)?)];
        Ok(())
    }

    fn open_terminal(
        &mut self,
        command: &mut Command,
        spec: &Spec,
        size: &Terminal,
    ) -> io::Result<()> {
        let pty = openpty(&window(size), None)?;
        inherit(pty.master.as_fd(), false)?;
        inherit(pty.slave.as_fd(), false)?;
        give(pty.slave.as_fd(), spec)?;
        let mut modes = tcgetattr(&pty.slave)?;
        modes.input_flags |= InputFlags::IUTF8;
        tcsetattr(&pty.slave, SetArg::TCSANOW, &modes)?;
        command.stdin(pty.slave.try_clone()?).stdout(pty.slave.try_clone()?).stderr(pty.slave);
        self.input = Some(Pipe::new(pty.master.try_clone()?)?);
        self.outputs[0] = Some(Pipe::new(pty.master.try_clone()?)?);
        self.terminal = Some(pty.master);
        Ok(())
    }
}

/// The reading and the writing end of a terminal that passes bytes unchanged. C libraries and Python buffer the output to
/// a pipe, but not the lines to a terminal.
fn output_terminal() -> io::Result<(OwnedFd, OwnedFd)> {
    let pty = openpty(None, None)?;
    inherit(pty.master.as_fd(), false)?;
    inherit(pty.slave.as_fd(), false)?;
    let mut modes = tcgetattr(&pty.slave)?;
    modes.output_flags.remove(OutputFlags::OPOST);
    tcsetattr(&pty.slave, SetArg::TCSANOW, &modes)?;
    Ok((pty.master, pty.slave))
}

/// Lets the job's user reopen a stream, for example as `/dev/stderr`.
fn give(fd: BorrowedFd<'_>, spec: &Spec) -> io::Result<()> {
    Ok(fchown(fd, spec.user.as_ref().map(|user| Uid::from_raw(user.uid)), None)?)
}

fn inherit(fd: BorrowedFd<'_>, is_inherited: bool) -> io::Result<()> {
    fcntl(fd, FcntlArg::F_SETFD(if is_inherited { FdFlag::empty() } else { FdFlag::FD_CLOEXEC }))?;
    Ok(())
}

fn window(size: &Terminal) -> Winsize {
    Winsize { ws_row: size.rows as u16, ws_col: size.columns as u16, ws_xpixel: 0, ws_ypixel: 0 }
}

/// Makes the command the leader of a new session, which owns the terminal if there is one.
fn lead_session(command: &mut Command, has_terminal: bool) {
    #[expect(unsafe_code, reason = "only system calls, between fork and exec")]
    unsafe {
        command.pre_exec(move || {
            setsid()?;
            if has_terminal {
                Errno::result(libc::ioctl(0, libc::TIOCSCTTY, 0))?;
            }
            Ok(())
        });
    }
}
