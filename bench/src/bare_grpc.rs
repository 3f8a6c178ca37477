//! A minimal gRPC server that gives the proxy benchmark its upper bound. It uses the same HTTP/2 library as `mqproxy`,
//! but answers each call with a fixed reply, decodes no request and stores nothing.

use std::convert::Infallible;

use bytes::{BufMut, Bytes};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use minimq_proxy::internal::run_with_calls;
use minimq_proxy::{code, wire};
use prost::Message;
use tokio::net::TcpListener;

use crate::options::BareGrpcOptions;
use crate::output::print_line;
use crate::proxy::{BODY, MAX_IN_FLIGHT};

fn grpc_frame(message: &impl Message) -> Vec<u8> {
    let mut frame = vec![0];
    frame.put_u32(message.encoded_len() as u32);
    message.encode_raw(&mut frame);
    frame
}

fn success_reply() -> Vec<u8> {
    let status = wire::Status {
        code: code::OK,
        message: "OK".to_owned(),
    };
    grpc_frame(&wire::Outcome {
        status: Some(status),
    })
}

/// The ids and receipt handles are about as long as the real proxy's, so that the client's acknowledgements, which
/// contain them, have a realistic size.
fn receive_reply() -> Vec<u8> {
    let system = wire::SystemProperties {
        message_id: "0".repeat(34),
        receipt_handle: Some("0".repeat(52)),
        ..Default::default()
    };
    let message = wire::Message {
        system_properties: Some(system),
        body: BODY.into(),
        ..Default::default()
    };
    let response = wire::ReceiveMessageResponse {
        message: Some(message),
        ..Default::default()
    };
    [
        success_reply(),
        grpc_frame(&response).repeat(MAX_IN_FLIGHT as usize),
    ]
    .concat()
}

async fn answer(
    mut request: Incoming,
    reply: Bytes,
) -> hyper::Result<Response<impl Body<Data = Bytes, Error = Infallible>>> {
    while request.frame().await.transpose()?.is_some() {}
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let mut response =
        Response::new(Full::new(reply).with_trailers(std::future::ready(Some(Ok(trailers)))));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    Ok(response)
}

pub(crate) async fn serve(listener: TcpListener) -> anyhow::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let success = Bytes::from(success_reply());
        let messages = Bytes::from(receive_reply());
        let service = service_fn(move |request: Request<Incoming>| {
            let is_receive = request.uri().path().ends_with("/ReceiveMessage");
            let reply = if is_receive { &messages } else { &success };
            answer(request.into_body(), reply.clone())
        });
        tokio::spawn(run_with_calls(|executor| {
            http2::Builder::new(executor)
                .auto_date_header(false)
                .serve_connection(TokioIo::new(stream), service)
        }));
    }
}

pub fn run(options: &BareGrpcOptions) -> anyhow::Result<()> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let listener = minimq_remoting::listen(options.listen)?;
        print_line(format_args!("bare-grpc serves {}", listener.local_addr()?))?;
        serve(listener).await
    })
}
