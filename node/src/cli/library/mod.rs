//! `banyan library`: lists the packages in the mesh, and manages the packages of this node.

mod args;
mod bar;
mod lists;
mod send;
mod targets;
mod transfers;
mod wait;
mod watch;

use banyan_library::Sender;
use hyper::Method;

use self::args::{Action, Get, Job, Jobs, List, Package, Push, Remove, Root, Start};
use super::{
    render::library as render,
    show::{items, json_line, print_view},
    watch::{read, read_part},
};
use crate::{
    client::{Client, Failure, Outcome, percent_encode},
    views::{
        View,
        library::{ExplainView, JobView, JobsView, LibraryView, PackageView, RootRequest, StartRequest, TitleView},
    },
};

pub(crate) use args::Library;
pub(crate) use send::{Send, send};
pub(crate) use transfers::{Transfers, transfers};

/// Carries out a command.
pub(crate) async fn library(Library { action, read }: Library) -> Outcome {
    match action {
        None => list(List { name: None, read }).await,
        Some(Action::List(args)) => list(args).await,
        Some(Action::Show(args)) => package(args).await,
        Some(Action::Add(args)) => send_folder_request(Method::POST, "roots", args).await,
        Some(Action::RemoveRoot(args)) => send_folder_request(Method::DELETE, "roots", args).await,
        Some(Action::Make(args)) => send_folder_request(Method::POST, "make", args).await,
        Some(Action::Get(Get { start, install })) => {
            let install = install.then_some(true);
            start_job("get", start, |request| StartRequest { install, ..request }).await
        }
        Some(Action::Install(args)) => start_job("install", args, |request| request).await,
        Some(Action::Update(args)) => start_job("update", args, |request| request).await,
        Some(Action::Uninstall(args)) => remove("uninstall", args).await,
        Some(Action::Remove(args)) => remove("remove", args).await,
        Some(Action::Verify(args)) => start_job("verify", args, |request| request).await,
        Some(Action::Push(Push { start, to, activate_when })) => {
            start_job("push", start, |request| StartRequest { to: Some(to), activate_when, ..request }).await
        }
        Some(Action::Jobs(args)) => jobs(args).await,
        Some(Action::Explain(Job { id, show })) => {
            let explanation: ExplainView = show.at.client()?.view(&format!("/v1/library/jobs/{id}/explain")).await?;
            print_view(show.format, explanation, render::explanation)
        }
        Some(Action::Cancel(Job { id, show })) => {
            let path = format!("/v1/library/jobs/{id}/cancel");
            let job: JobView = show.at.client()?.call(Method::POST, &path).await?;
            print_view(show.format, job, render::job)
        }
        Some(Action::Watch(show)) => watch::watch(&show.at.client()?, show.format).await,
    }
}

async fn list(List { name, read }: List) -> Outcome {
    let wanted = name.map(|name| name.to_lowercase());
    let cut = |library: &mut LibraryView| {
        if let Some(name) = &wanted {
            library.titles.retain(|title| title.name.to_lowercase().contains(name));
        }
    };
    let table = |style, library: &LibraryView| match wanted {
        Some(_) => render::versions(style, &library.titles),
        None => render::titles(style, library),
    };
    let lines = |library: &LibraryView| items(TitleView::SCHEMA, &library.titles);
    read_part(&read, "/v1/library", cut, table, lines).await
}

async fn package(Package { package, show }: Package) -> Outcome {
    let package = find_package(&show.at.client()?, package.as_str()).await?;
    print_view(show.format, package, render::package)
}

/// Sends a request about a folder: share it, unshare it, or make it a package.
async fn send_folder_request(method: Method, what: &str, Root { path, show }: Root) -> Outcome {
    let path = std::path::absolute(&path).map_err(|error| {
        Failure::usage(format!("{} is not a path: {error}", path.display()), "give an existing folder")
    })?;
    let library: LibraryView =
        show.at.client()?.send(method, &format!("/v1/library/{what}"), &RootRequest { path }).await?;
    print_view(show.format, library, render::roots)
}

async fn jobs(Jobs { id, read: how }: Jobs) -> Outcome {
    let table = |style, report: &JobView| render::job(style, report) + &render::changes(report);
    let lines = |jobs: &JobsView| items(JobView::SCHEMA, &jobs.jobs);
    match id {
        Some(id) => read(&how, &format!("/v1/library/jobs/{id}"), table, json_line).await,
        None => read(&how, "/v1/library/jobs", render::jobs, lines).await,
    }
}

/// Uninstalls or removes a package.
async fn remove(verb: &str, Remove { start, purge }: Remove) -> Outcome {
    start_job(verb, start, |request| StartRequest { purge: purge.then_some(true), ..request }).await
}

/// Starts a job and, unless `--detach` is given, waits until it ends.
async fn start_job(verb: &str, args: Start, with: impl FnOnce(StartRequest) -> StartRequest) -> Outcome {
    let Start { package: Package { package, show }, detach } = args;
    let request = with(StartRequest {
        package: package.as_str().to_owned(),
        install: None,
        purge: None,
        to: None,
        activate_when: None,
    });
    let client = show.at.client()?;
    let path = format!("/v1/library/{verb}");
    let job = match client.send::<JobView>(Method::POST, &path, &request).await {
        Ok(job) => job,
        Err(refusal) if refusal.view.code == "busy" && !detach && matches!(verb, "get" | "install" | "update") => {
            let Some(job) = running_job(&client, verb, &request.package).await else { return Err(refusal) };
            let job = wait::ended(&client, job, show.format).await?;
            // The earlier `get` may have been without `--install`.
            let is_to_install = request.install == Some(true) && job.state == "done";
            if !is_to_install || is_installed(&client, &request.package).await? {
                return wait::report_result(job, show.format);
            }
            client.send::<JobView>(Method::POST, &path, &request).await?
        }
        Err(failure) => return Err(failure),
    };
    if !detach {
        return wait::report_result(wait::ended(&client, job, show.format).await?, show.format);
    }
    print_view(show.format, job, |_, job| format!("job {0} has begun: see `banyan library jobs {0}`\n", job.id))
}

/// The running job of this `kind` on the package that `selector` names: that of the same command, given earlier.
async fn running_job(client: &Client, kind: &str, selector: &str) -> Option<JobView> {
    let id = find_package(client, selector).await.ok()?.version.package;
    let JobsView { jobs, .. } = client.view::<JobsView>("/v1/library/jobs").await.ok()?;
    let job = jobs.into_iter().find(|job| render::is_running(job) && job.package.as_ref() == Some(&id))?;
    let is_same = match kind {
        // A restart of the node makes `get --install` a job of the kind `install`.
        "get" => job.kind == "get" || job.kind == "install",
        // The node itself merges concurrent updates of transfers, and refuses only if one of them cannot begin.
        "update" => job.kind == kind && job.version.as_deref().and_then(Sender::of_version).is_none(),
        _ => job.kind == kind,
    };
    if is_same { Some(job) } else { None }
}

async fn is_installed(client: &Client, selector: &str) -> Outcome<bool> {
    Ok(find_package(client, selector).await?.version.here.as_deref() == Some("installed"))
}

async fn find_package(client: &Client, selector: &str) -> Outcome<PackageView> {
    client.view(&format!("/v1/library/packages/{}", percent_encode(selector))).await
}
